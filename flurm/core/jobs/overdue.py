"""Whether a job's time is up: asked by who watches the clock, and again when the job is to be ended for it."""

from flurm.core.jobs.defaults import misses_its_deadline
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED


def is_out_of_time(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Whether a job runs beyond its limit and OverTimeLimit, or beyond the grace time of its preemption."""
    partition = cluster.partitions.get(job.partition)
    over = cluster.settings.over_time_limit_min
    if partition is not None and partition.over_time_limit_min is not None:
        over = partition.over_time_limit_min
    is_up = job.time_limit_min not in (None, UNLIMITED) and over != UNLIMITED and now_s >= job.end_s + 60 * over
    return job.state is JobState.RUNNING and (is_up or bool(job.preempted_s and now_s >= job.end_s))


def is_past_deadline(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Whether its deadline has come; for one that waits, whether it can no longer end by then."""
    if job.state is JobState.PENDING:
        return not job.is_elsewhere and misses_its_deadline(cluster, job.spec, now_s)
    return 0 < job.spec.deadline_s <= now_s
