"""Reserved ports of steps (MpiParams=ports=). Steps that share a node get different ports."""

import re
from collections.abc import Sequence
from itertools import islice

from flurm.core.effects import Effect, WakeMoreSruns
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.steps import Step, StepShare, StepSpec


def reserve_ports(
    cluster: Cluster, job_id: int, running: Sequence[Step], spec: StepSpec, shares: Sequence[StepShare]
) -> tuple[int, ...] | Refusal:
    """Return the ports of a new step beside the `running` steps of its job, or the reason why it gets none."""
    if spec.port_range is None:
        return ()
    pool, count = range(*spec.port_range), spec.port_count or max(share.tasks for share in shares) + 1
    if count > len(pool):
        return Refusal.PORTS_INVALID
    nodes = {share.node for share in shares}
    steps = (
        *running,
        *(step for other in _other_jobs(cluster, job_id, nodes) for step in cluster.steps[other].running),
    )
    used = {port for step in steps if any(share.node in nodes for share in step.shares) for port in step.ports}
    # Consecutive steps start at different ports, because the previous one's sockets may be in TIME_WAIT.
    start = spec.srun.pid * count % len(pool)
    ports = sorted(islice((port for part in (pool[start:], pool[:start]) for port in part if port not in used), count))
    return tuple(ports) if len(ports) == count else Refusal.PORTS_BUSY


def release_effects(cluster: Cluster, job_id: int, ended: Sequence[Step]) -> tuple[Effect, ...]:
    """Return the effects that retry the steps of other jobs, which may wait for the ports of the `ended` steps."""
    nodes = {share.node for step in ended if step.ports for share in step.shares}
    if not nodes:
        return ()
    others = _other_jobs(cluster, job_id, nodes)
    return tuple(
        WakeMoreSruns(other) for other in others if cluster.steps[other].queued or cluster.steps[other].waiting
    )


def _other_jobs(cluster: Cluster, job_id: int, nodes: set[str]) -> list[int]:
    """Return the ids of the other jobs on `nodes` that have steps, in ascending order."""
    jobs = {other for name in nodes if name in cluster.nodes for other in cluster.nodes[name].jobs}
    return sorted(other for other in jobs if other != job_id and other in cluster.steps)


def parse_ports(text: str | None) -> tuple[int, ...]:
    """Return the ports in a text that `format_ports` or slurmctld wrote."""
    ranges = re.findall(r"(\d{1,5})(?:-(\d{1,5}))?", text or "")
    return tuple(sorted({port for first, last in ranges for port in range(int(first), int(last or first) + 1)}))


def format_ports(ports: Sequence[int]) -> str | None:
    """Format ascending ports as `12000-12002,12005`, or return None if there are none."""
    present = set(ports)
    firsts, lasts = ([port for port in ports if port + side not in present] for side in (-1, 1))
    return ",".join(f"{a}-{b}" if a < b else str(a) for a, b in zip(firsts, lasts, strict=True)) or None
