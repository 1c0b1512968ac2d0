"""Rules of machine version 3 that version 4 changed. Earlier versions use them too."""

from flurm.core.policy import priority
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec


def rank_alternatives(cluster: Cluster, job: Job) -> Job:
    """Give a job with several partitions one priority: the lowest that it has in any of them."""
    partitions = filter(None, map(cluster.partitions.get, {job.partition, *job.possible_partitions}))
    lowest = min(priority.unclamped_priority(cluster, job, partition) for partition in partitions)
    return job.with_(priority=priority.clamp_priority(lowest))


def rank_requeued(cluster: Cluster, job: Job) -> Job:
    """Return the job unchanged: a requeued job keeps its priority until the next recalculation."""
    return job


def split_list(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Return the spec unchanged: `--qos=a,b` is the name of one QOS."""
    return spec


def has_invalid_list(cluster: Cluster, spec: JobSpec) -> bool:
    """Return False: like any unknown name, a list of QOS is rejected only under AccountingStorageEnforce=qos."""
    return False
