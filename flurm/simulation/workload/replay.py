"""Replay of a workload trace on an idle cluster."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from flurm.core.records.enums import JobState
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import Job
from flurm.sched.partition_access import GroupLookup
from flurm.sched.policies import Policy
from flurm.simulation.workload.controller import ReplayController
from flurm.simulation.workload.metrics import CompletedJob, ReplayResult
from flurm.simulation.workload.requests import build_submissions
from flurm.simulation.workload.site import Site, build_cluster, with_trace_users
from flurm.simulation.workload.traces import TraceJob
from flurm.slurm.name_service import groups_of

EARLIEST_START_S = 1_000_000_000
"""A trace with earlier times, which count from its own beginning, is moved here."""


def replay_workload(
    site: Site,
    trace: list[TraceJob],
    policies: Iterable[Policy],
    *,
    shares: Mapping[str, int] | None = None,
    recorded_on: Site | None = None,
    on_progress: Callable[[int], None] = lambda _: None,
) -> ReplayResult:
    """Schedule the jobs of a trace in virtual time, as the site's controller would.

    Args:
        site: The cluster to simulate.
        trace: The jobs, of which there must be at least one.
        policies: New instances of the site's scheduler plugins.
        shares: Fair-share weights by user or account name, for a trace from elsewhere.
        recorded_on: The site whose own history the trace is. Its defaults are replaced by those of `site`.
        on_progress: Called with the number of jobs that have ended or were refused.
    """
    shift_s = max(0, EARLIEST_START_S - min(job.submit_s for job in trace))
    trace = [
        job._replace(user=job.user or "nobody", submit_s=job.submit_s + shift_s, eligible_s=job.eligible_s + shift_s)
        for job in trace
    ]
    start_s = min(job.submit_s for job in trace)
    cluster, groups = build_cluster(site, start_s), _member_of_all_groups(site)
    if recorded_on is None:
        origin = cluster = with_trace_users(cluster, trace, shares or {})
    else:
        origin, groups = build_cluster(recorded_on, start_s), groups_of
    controller = ReplayController(cluster, start_s, policies, groups, site.config.fair_share_dampening_factor)
    for _ in controller.replay(build_submissions(origin, trace, is_own_history=recorded_on is not None)):
        on_progress(min(len(trace), len(controller.runs) + controller.refused.total()))
    nodes = [node for node in cluster.nodes.values() if node.is_schedulable]
    gpus = sum(device.count for node in nodes for device in node.devices if device.name == GPU)
    done = [_completed(run, controller.recorded(run)) for run in controller.runs if run.state is JobState.COMPLETED]
    return ReplayResult(done, _count_other_outcomes(controller), sum(node.cpus for node in nodes), gpus)


def _member_of_all_groups(site: Site) -> GroupLookup:
    groups = frozenset(name for partition in site.config.partitions for name in partition.allow_groups or ())
    return lambda _: groups


def _completed(run: Job, recorded: TraceJob) -> CompletedJob:
    assert run.allocation is not None
    gpus = sum(grant.count for grant in run.allocation.gres if grant.name == GPU)
    eligible_s = max(run.submit_s, run.spec.begin_s if run.restarts == 0 else recorded.eligible_s)
    return CompletedJob(
        recorded.user, run.allocation.held.cpus, eligible_s, recorded.run_s, run.end_s, gpus, recorded.id
    )


def _count_other_outcomes(controller: ReplayController) -> Counter[str]:
    """Count the refused jobs, the runs that were cut short and the jobs that are still pending."""
    outcomes = Counter(
        {f"refused ({code.name.lower().replace('_', ' ')})": count for code, count in controller.refused.items()}
    )
    cut_short = (run for run in controller.runs if run.state is not JobState.COMPLETED)
    outcomes.update("preempted" if run.preempted_s else "timed out" for run in cut_short)
    for job in map(controller.cluster.jobs.__getitem__, controller.cluster.pending):
        outcomes["never started"] += (job.array and job.array.waiting.bit_count()) or 1
    return outcomes
