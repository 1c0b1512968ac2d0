"""The cluster of a configuration, idle and with the users of a trace in it, and what becomes of their jobs there."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from flurm.bridge import configure
from flurm.config.records import Config
from flurm.core import machine
from flurm.core.apply import apply
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import ROOT, Association, Row, User
from flurm.sched.policies import Policy
from flurm.sched.replay import Arrival, Replay
from flurm.simulation.workload import figures
from flurm.simulation.workload.traces import Past

BEGIN_S = 1_000_000_000
FIRST_UID = 100_000


def trial(config: Config, trace: list[Past], policies: Iterable[Policy], shares: Mapping[str, int]) -> Iterator[str]:
    """Lines for people; `shares` by the names of users and accounts, 1 for all others."""
    trace = [each._replace(user=each.user or "nobody", account=each.account or ROOT) for each in trace]
    uids = {name: FIRST_UID + number for number, name in enumerate(sorted({each.user for each in trace}))}
    cluster, first_s = _cluster(config, trace, uids, shares), min(each.submit_s for each in trace)
    groups = frozenset(name for each in config.partitions for name in each.allow_groups or ())
    replay = Replay(cluster, BEGIN_S, policies, lambda _: groups, config.fair_share_dampening_factor)
    for _ in replay.moments(Arrival(BEGIN_S + e.submit_s - first_s, e.run_s, _spec(cluster, e, uids)) for e in trace):
        pass
    served = [
        figures.Served(
            job.spec.user_name or "", job.allocation.held.cpus, job.submit_s,
            job.pause.ran_s + job.end_s - (job.pause.since_s or job.start_s), job.end_s,
        )
        for job in replay.runs
        if job.state is JobState.COMPLETED and job.allocation
    ]  # fmt: skip
    others = Counter(f"refused ({each.code.name.lower().replace('_', ' ')})" for each in replay.refused)
    others.update("preempted" for job in replay.runs if job.preempted_s)
    others.update("never started" for _ in replay.cluster.pending)
    yield ", ".join((f"jobs         {len(served)} done", *(f"{count} {what}" for what, count in others.items())))
    if served:
        yield from figures.report(served, sum(node.cpus for node in cluster.nodes.values() if node.is_schedulable))


def _cluster(config: Config, trace: list[Past], uids: dict[str, int], shares: Mapping[str, int]) -> Cluster:
    command = configure.command(config, now_s=BEGIN_S, keep_changes=False)
    nodes = tuple(each.with_(state=each.state or NodeState.IDLE) for each in command.nodes)
    command = command.with_(nodes=nodes, accounting=command.accounting.with_(keeper="controllers", enforced=()))
    cluster, here = (
        apply(Cluster(machine_version=machine.supported()[1]), command).cluster,
        lowered(config.cluster_name),
    )
    places = {(each.account, user) for each in trace for user in (each.user, "")} - {(ROOT, "")}
    rows: list[Row] = [User(name, uid) for name, uid in uids.items()]
    for number, (account, user) in enumerate(sorted(places), 3):
        row = Association(here, account, user, id=number, parent="" if user else ROOT)
        rows.append(row.with_(limits={"shares_raw": shares.get(user or account, 1)}))
    return cluster.with_(own_registry=cluster.own_registry.with_rows(rows))


def _spec(cluster: Cluster, job: Past, uids: dict[str, int]) -> JobSpec:
    """Memory plays no part. A job has the time that it asked for, and no less than it took."""
    return JobSpec(
        uids[job.user], user_name=job.user, account=job.account, num_tasks=job.cpus, min_cpus=job.cpus,
        min_nodes=max(1, job.nodes), time_limit_min=-(-max(job.limit_s, job.run_s) // 60), memory_per_cpu_mib=1,
        partitions=tuple(name for name in job.partition.split(",") if name in cluster.partitions),
    )  # fmt: skip
