"""Time limit and deadline checks, used when a job's expiry is proposed and again when it is applied."""

from flurm.core.jobs.defaults import misses_deadline
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED

MAX_SYNC_S = 660
"""A node gives up on syncing a job's files after ten minutes."""


def expiry_s(cluster: Cluster, job: Job) -> int | None:
    """Return the time at which a started job exceeds its limit plus OverTimeLimit, or None if it never does."""
    if job.time_limit_min in (None, UNLIMITED):
        return None
    partition = cluster.partitions.get(job.partition)
    overtime_min = cluster.settings.over_time_limit_min
    if partition is not None and partition.over_time_limit_min is not None:
        overtime_min = partition.over_time_limit_min
    return None if overtime_min == UNLIMITED else job.end_s + 60 * overtime_min


def nodes_enforce_time_limit(cluster: Cluster, job: Job) -> bool:
    """Return whether the site or the job asks that nodes enforce the job's time limit while they are cut off."""
    return cluster.settings.nodes_enforce_time_limits or job.spec.fault_tolerance != NO_FAULT_TOLERANCE


def is_out_of_time(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether a running job has exceeded its limit plus OverTimeLimit, or its preemption grace time."""
    if job.unconfirmed_cause is not None or (job.exited_s and now_s < job.exited_s + MAX_SYNC_S):
        return False  # Its script has already ended.
    limit_s = expiry_s(cluster, job)
    is_expired = limit_s is not None and now_s >= limit_s
    return job.state is JobState.RUNNING and (is_expired or bool(job.preempted_s and now_s >= job.end_s))


def is_past_deadline(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether the job's deadline has passed or, for a pending job, can no longer be met."""
    if job.state is JobState.PENDING:
        return not job.is_on_sibling and misses_deadline(cluster, job.spec, now_s)
    return 0 < job.spec.deadline_s <= now_s
