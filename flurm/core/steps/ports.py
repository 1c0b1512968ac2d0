"""Reserved ports of steps (MpiParams=ports=). Steps that share a node get different ports."""

from collections.abc import Sequence
from itertools import islice

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.steps import NO_STEPS, Step, StepShare, StepSpec


def reserve_ports(
    cluster: Cluster, running: Sequence[Step], spec: StepSpec, shares: Sequence[StepShare]
) -> tuple[int, ...] | Refusal:
    """Return the ports of a new step beside the `running` steps of its job, or the reason why it gets none."""
    if spec.port_range is None:
        return ()
    pool, count = range(*spec.port_range), spec.port_count or max(share.tasks for share in shares) + 1
    if count > len(pool):
        return Refusal.PORTS_INVALID
    nodes = {share.node for share in shares}
    jobs = {job_id for name in nodes for job_id in cluster.nodes[name].jobs}
    steps = (*running, *(step for job_id in jobs for step in cluster.steps.get(job_id, NO_STEPS).running))
    used = {port for step in steps if any(share.node in nodes for share in step.shares) for port in step.ports}
    # Consecutive steps start at different ports, because the previous one's sockets may be in TIME_WAIT.
    start = spec.srun.pid * count % len(pool)
    ports = sorted(islice((port for part in (pool[start:], pool[:start]) for port in part if port not in used), count))
    return tuple(ports) if len(ports) == count else Refusal.PORTS_BUSY


def format_ports(ports: Sequence[int]) -> str | None:
    """Format ascending ports as `12000-12002,12005`, or return None if there are none."""
    present = set(ports)
    firsts, lasts = ([port for port in ports if port + side not in present] for side in (-1, 1))
    return ",".join(f"{a}-{b}" if a < b else str(a) for a, b in zip(firsts, lasts, strict=True)) or None
