"""Filtering and ordering of the jobs in a listing."""

from collections.abc import Iterable
from itertools import filterfalse, pairwise

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from protocol.constants import (
    JobStateFlag,
    ShowFlag,
)


def is_hidden(cluster: Cluster, job: Job, show_flags: int, denied: frozenset[str] = frozenset()) -> bool:
    """Return whether a job info response (`squeue`) omits a job.

    Without SHOW_ALL, it omits revoked federated jobs and jobs whose partitions are all hidden or `denied` to the
    caller.
    """
    if show_flags & ShowFlag.ALL:
        return False
    if cluster.federation is not None and is_revoked(job):
        return True
    names = (job.partition,) if job.allocation is not None else job.spec.partitions or (job.partition,)
    partitions = [cluster.partitions[name] for name in names if name in cluster.partitions]
    return bool(partitions) and all(partition.hidden or partition.name in denied for partition in partitions)


def is_revoked(job: Job) -> bool:
    """Return whether a federated job is only the tracking record that its origin cluster keeps."""
    return bool(int(job.flags) & JobStateFlag.REVOKED)


def without_hidden_jobs(
    cluster: Cluster, jobs: Iterable[Job], show_flags: int, denied: frozenset[str] = frozenset()
) -> Iterable[Job]:
    """Return the jobs that a job info response (`squeue`) includes.

    Without SHOW_ALL, it omits revoked federated jobs and jobs whose partitions are all hidden or `denied` to the
    caller.
    """
    if cluster.federation is not None and not show_flags & ShowFlag.ALL:
        jobs = filterfalse(is_revoked, jobs)
    if show_flags & ShowFlag.ALL or not (denied or any(part.hidden for part in cluster.partitions.values())):
        return jobs
    is_hidden_by_key: dict[tuple[str, tuple[str, ...], bool], bool] = {}

    def is_visible(job: Job) -> bool:
        """Return whether the job's partitions let it be listed, caching the answer per set of partitions."""
        key = job.partition, job.spec.partitions, job.allocation is None
        if key not in is_hidden_by_key:
            is_hidden_by_key[key] = is_hidden(cluster, job, show_flags, denied)
        return not is_hidden_by_key[key]

    return filter(is_visible, jobs)


def in_listing_order(cluster: Cluster, jobs: Iterable[Job] | None = None) -> list[int]:
    """Return the IDs of the given jobs, or of all jobs, in slurmctld's order.

    This is submission order, except that an array's pending record moves to the end whenever a task is split off.
    """
    if jobs is None:
        ids, arrays = list(cluster.jobs), set(cluster.arrays)
    else:
        selected = list(jobs)
        ids, arrays = [job.id for job in selected], {job.array.job_id for job in selected if job.array is not None}
    sort_keys: dict[int, int] = {}
    for array_id in arrays:
        members = cluster.arrays.get(array_id, ())
        split = sorted(job_id for job_id in members if job_id != array_id)
        if split:
            sort_keys[split[0]] = array_id
            sort_keys.update((later, earlier) for earlier, later in pairwise(split))
            sort_keys[array_id] = split[-1]
    ids.sort()
    if sort_keys:
        ids.sort(key=lambda job_id: sort_keys.get(job_id, job_id))
    return ids
