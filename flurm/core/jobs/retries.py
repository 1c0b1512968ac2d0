"""The policy of `--retries`: which failed runs are retried, and when. `lifecycle.retry` changes the state.

A retry is a requeue that takes the place of the job's end, so nothing that waits for the job sees the failure. The
options of a hetjob are those of its leader, and all components count the same retries.
"""

from collections.abc import Iterator
from itertools import islice, takewhile

from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import FaultTolerance, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.wait_status import split_wait_status

DEFAULT_CAUSES = (RunCause.EXIT, RunCause.NODE_FAILURE, RunCause.STALL, RunCause.LAUNCH_FAILURE)
"""A job that ran out of time or memory would usually do so again."""
_NODE_CAUSES = (RunCause.NODE_FAILURE, RunCause.LAUNCH_FAILURE)
DEFAULT_DELAY_S, MAX_BACKOFF_S = 1, 300
STABLE_RUN_S = 600
"""A run that lasts this long resets the backoff."""


def options_of(cluster: Cluster, job: Job) -> FaultTolerance:
    """Return the options that govern a job's retries."""
    return (cluster.components_of(job)[0] if job.het_components else job).spec.fault_tolerance


def covers(cluster: Cluster, job: Job, cause: RunCause) -> bool:
    """Return whether this failure of the current run counts against `--retries`, even if no retry is left."""
    options = options_of(cluster, job)
    if not options.retries or not job.can_requeue:
        return False
    causes = options.retry_on or DEFAULT_CAUSES
    if cause is RunCause.EXIT:
        code, signal_number = split_wait_status(job.exit_status)
        return not job.kill_requested_s and (cause in causes or (not signal_number and str(code) in causes))
    return cause in causes and not job.awaits_power_up


def should_retry(cluster: Cluster, job: Job, cause: RunCause) -> bool:
    """Return whether the job runs again after its current run fails for this cause."""
    return covers(cluster, job, cause) and job.retries_used < (options_of(cluster, job).retries or 0)


def has_free_rerun(job: Job) -> bool:
    """Return whether a job that fails while another overdraws its GPU runs again without using a retry."""
    is_being_ended = job.preempted_s or job.kill_requested_s
    return job.can_requeue and not is_being_ended and not any(run.overdrawn_by for run in job.runs)


def loses_priority(cluster: Cluster, job: Job) -> bool:
    """Return whether a job that has just been requeued for a retry has failed too often by its own fault."""
    if (allowed := cluster.settings.retries_keeping_priority) is None:
        return False
    causes = [run.cause for run in job.runs[-job.retries_used :]]
    if not causes or causes[-1] in _NODE_CAUSES:
        return False
    return job.retries_used - sum(cause in _NODE_CAUSES for cause in causes) > allowed


def delay_s(cluster: Cluster, job: Job, cause: RunCause, now_s: int) -> int:
    """Return the delay before the retry of the run that is ending.

    It doubles with each consecutive short run. A node failure says nothing about the job, so it causes no backoff.
    """
    requested_s = options_of(cluster, job).retry_delay_s
    if cause is RunCause.NODE_FAILURE:
        return requested_s or 0
    first_s = DEFAULT_DELAY_S if requested_s is None else requested_s
    if now_s - job.start_s >= STABLE_RUN_S:
        return first_s
    short_runs = takewhile(
        lambda run: run.end_s - run.start_s < STABLE_RUN_S, islice(reversed(job.runs), job.retries_used)
    )
    doublings = sum(run.cause is not RunCause.NODE_FAILURE for run in short_runs)
    if doublings == len(job.runs):  # The series of failures may have begun before the oldest remembered run.
        doublings = job.retries_used
    return max(first_s, min(first_s << doublings, MAX_BACKOFF_S))


def needs_requeue_delay(cluster: Cluster, job: Job) -> bool:
    """Return whether an old slurmd would mistake an immediate rerun for the previous run and skip its Prolog."""
    return not job.awaits_power_up and any(
        facts.protocol_version < cluster.settings.prolog_repeats_from for facts in _slurmd_facts(cluster, job)
    )


def after_revocation(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Keep a job whose nodes have just cleaned up from starting again within the same second on slurmd.

    slurmd rejects credentials from the second in which it terminated the job, and srun does not try again.
    """
    if job.spec.begin_s > now_s or next(_slurmd_facts(cluster, job), None) is None:
        return job
    return job.with_(spec=job.spec.with_(begin_s=now_s + 1))


def _slurmd_facts(cluster: Cluster, job: Job) -> Iterator[NodeFacts]:
    daemons = (cluster.nodes[name].facts for name in job.node_names if name in cluster.nodes)
    return (facts for facts in daemons if facts is not None and not facts.is_flurm)
