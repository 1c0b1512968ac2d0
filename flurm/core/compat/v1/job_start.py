"""Rules of machine version 1: priorities, plans and the start of jobs."""

from flurm.core.commands import StartDecision
from flurm.core.jobs.defaults import time_limit_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition


def invalidate_plans(cluster: Cluster) -> Cluster:
    """Keep a scheduling plan valid although the accounts have changed since it was computed.

    This is the old rule of state machine version 1.
    Returns `cluster` unchanged.
    """
    return cluster


def batch_host_first(cluster: Cluster, names: list[str], batch_features: str) -> list[str]:
    """Ignore --batch. The script runs on the first allocated node.

    This is the old rule of state machine version 1.
    Returns `names` unchanged.
    """
    return names


def spec_at_start(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """Keep the defaults from submission, whichever partition runs the job.

    This is the old rule of state machine version 1.
    Returns `spec` unchanged.
    """
    return spec


def mark_unthrottled(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Do not record when an array's throttle releases a task.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def is_still_eligible(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether a job that the scheduler chose to start is still pending and not held.

    A dependency or begin time that the job got in the meantime is ignored. This is the old rule of state machine
    version 1.
    """
    return job.is_pending and job.priority != 0


def is_too_late_to_start(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Start a job even if it cannot meet its deadline.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def start_time_limit_min(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> int:
    """Do not shorten the time limit to the deadline.

    This is the old rule of state machine version 1.
    """
    return time_limit_of(job, partition)


def awaited_prolog_nodes(cluster: Cluster, start: StartDecision) -> int:
    """Do not record that a job waits for the Prologs of its nodes.

    This is the old rule of state machine version 1.
    Always returns 0.
    """
    return 0


def queued_since_s(cluster: Cluster, job: Job) -> int:
    """With ACCRUE_ALWAYS, let a requeued job age from its first submission.

    This is the old rule of state machine version 1.
    """
    return job.submit_s
