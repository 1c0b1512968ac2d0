"""Replay of a workload trace on an idle cluster built from a configuration."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from flurm.bridge import configure
from flurm.config.records import Config
from flurm.core import versions
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.jobs import JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT, Association, Row, User
from flurm.sched.diagnostics.what_if import Arrival, WhatIfSimulation
from flurm.sched.policies import Policy
from flurm.simulation.workload import metrics
from flurm.simulation.workload.traces import TraceJob

START_TIME_S = 1_000_000_000
FIRST_UID = 100_000


def replay_workload(
    config: Config, trace: list[TraceJob], policies: Iterable[Policy], shares: Mapping[str, int]
) -> Iterator[str]:
    """Schedule the jobs of a trace in virtual time, and yield the lines of a report.

    `shares` maps user and account names to their fair-share weights. The default is 1.
    """
    trace = [item._replace(user=item.user or "nobody", account=item.account or ROOT) for item in trace]
    uids = {name: FIRST_UID + number for number, name in enumerate(sorted({item.user for item in trace}))}
    cluster, first_s = _build_cluster(config, trace, uids, shares), min(item.submit_s for item in trace)
    groups = frozenset(name for item in config.partitions for name in item.allow_groups or ())
    replay = WhatIfSimulation(cluster, START_TIME_S, policies, lambda _: groups, config.fair_share_dampening_factor)
    for _ in replay.iter_event_times(
        Arrival(START_TIME_S + e.submit_s - first_s, e.run_s, _build_job_spec(cluster, e, uids)) for e in trace
    ):
        pass
    yield from _report_lines(replay, cluster)


def _report_lines(replay: WhatIfSimulation, cluster: Cluster) -> Iterator[str]:
    """Yield the job outcomes and metrics of a finished replay that started from `cluster`."""
    completed = [
        metrics.CompletedJob(
            job.spec.user_name or "", job.allocation.held.cpus, job.submit_s,
            job.suspension.ran_s + job.end_s - (job.suspension.since_s or job.start_s), job.end_s,
        )
        for job in replay.runs
        if job.state is JobState.COMPLETED and job.allocation
    ]  # fmt: skip
    other_outcomes = Counter(f"refused ({item.code.name.lower().replace('_', ' ')})" for item in replay.rejected)
    other_outcomes.update("preempted" for job in replay.runs if job.preempted_s)
    other_outcomes.update("never started" for _ in replay.cluster.pending)
    yield ", ".join(
        (f"jobs         {len(completed)} done", *(f"{count} {outcome}" for outcome, count in other_outcomes.items()))
    )
    if completed:
        yield from metrics.format_report(
            completed, sum(node.cpus for node in cluster.nodes.values() if node.is_schedulable)
        )


def _build_cluster(config: Config, trace: list[TraceJob], uids: dict[str, int], shares: Mapping[str, int]) -> Cluster:
    """Build an idle cluster with the users, accounts and associations that the trace needs."""
    command = configure.build_configure_command(config, now_s=START_TIME_S, keep_changes=False)
    nodes = tuple(item.with_(state=item.state or NodeState.IDLE) for item in command.nodes)
    command = command.with_(nodes=nodes, accounting=command.accounting.with_(backend="controllers", enforced=()))
    cluster, cluster_name = (
        apply(Cluster(machine_version=versions.supported_range()[1]), command).cluster,
        ascii_lower(config.cluster_name),
    )
    associations = {(item.account, user) for item in trace for user in (item.user, "")} - {(ROOT, "")}
    rows: list[Row] = [User(name, uid) for name, uid in uids.items()]
    for number, (account, user) in enumerate(sorted(associations), 3):
        row = Association(cluster_name, account, user, id=number, parent="" if user else ROOT)
        rows.append(row.with_(limits={"shares_raw": shares.get(user or account, 1)}))
    return cluster.with_(own_registry=cluster.own_registry.with_rows(rows))


def _build_job_spec(cluster: Cluster, job: TraceJob, uids: dict[str, int]) -> JobSpec:
    """Convert a trace job to a submission with a negligible memory request.

    The time limit is the requested one, raised to the actual run time if necessary.
    """
    return JobSpec(
        uids[job.user], user_name=job.user, account=job.account, num_tasks=job.cpus, min_cpus=job.cpus,
        min_nodes=max(1, job.nodes), time_limit_min=-(-max(job.limit_s, job.run_s) // 60), memory_per_cpu_mib=1,
        partitions=tuple(name for name in job.partition.split(",") if name in cluster.partitions),
    )  # fmt: skip
