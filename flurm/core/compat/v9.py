"""The rules of machine version 9 that version 10 changed."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job


def is_delayed(cluster: Cluster, job: Job) -> bool:
    """Apply the requeue delay also to a job that requeues itself while it is being paused."""
    return True


def without_requeue_delay(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Let a continued job wait out its requeue delay."""
    return job


def choose_port_offset(cluster: Cluster, job_id: int, node_names: tuple[str, ...]) -> int:
    """Leave a run the port that its job's ID gives, whichever jobs are on its nodes."""
    return 0
