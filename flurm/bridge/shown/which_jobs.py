"""Which jobs a listing has, and in what order."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import filterfalse, pairwise

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from protocol.constants import (
    JobStateFlag,
    ShowFlag,
)

__all__ = ["in_listing_order", "is_hidden", "is_revoked", "unhidden"]


def is_hidden(cluster: Cluster, job: Job, show_flags: int, closed: frozenset[str] = frozenset()) -> bool:
    """Whether a job is left out because all its partitions are hidden, or `closed` to whoever asks, and the client did
    not ask for all; or because it is another cluster's to run."""
    if show_flags & ShowFlag.ALL:
        return False
    if cluster.federation is not None and is_revoked(job):
        return True
    names = (job.partition,) if job.allocation is not None else job.spec.partitions or (job.partition,)
    found = [cluster.partitions[name] for name in names if name in cluster.partitions]
    return bool(found) and all(partition.hidden or partition.name in closed for partition in found)


def is_revoked(job: Job) -> bool:
    """Whether it is only the record that a job's origin keeps."""
    return bool(int(job.flags) & JobStateFlag.REVOKED)


def unhidden(
    cluster: Cluster, jobs: Iterable[Job], show_flags: int, closed: frozenset[str] = frozenset()
) -> Iterable[Job]:
    """Those that are not `is_hidden`."""
    if cluster.federation is not None and not show_flags & ShowFlag.ALL:
        jobs = filterfalse(is_revoked, jobs)
    if show_flags & ShowFlag.ALL or not (closed or any(each.hidden for each in cluster.partitions.values())):
        return jobs
    hides: dict[tuple[str, tuple[str, ...], bool], bool] = {}

    def is_shown(job: Job) -> bool:
        where = job.partition, job.spec.partitions, job.allocation is None
        if where not in hides:
            hides[where] = is_hidden(cluster, job, show_flags, closed)
        return not hides[where]

    return filter(is_shown, jobs)


def in_listing_order(cluster: Cluster, jobs: Iterable[Job] | None = None) -> list[int]:
    """The ids of these jobs, or of all, in slurmctld's order: as submitted; an array's waiting rest moves behind what
    was there at each split."""
    if jobs is None:
        ids, arrays = list(cluster.jobs), set(cluster.arrays)
    else:
        some = list(jobs)
        ids, arrays = [job.id for job in some], {job.array.job_id for job in some if job.array is not None}
    place: dict[int, int] = {}
    for array_id in arrays:
        members = cluster.arrays.get(array_id, ())
        split = sorted(job_id for job_id in members if job_id != array_id)
        if split:
            place[split[0]] = array_id
            place.update((later, earlier) for earlier, later in pairwise(split))
            place[array_id] = split[-1]
    ids.sort()
    if place:
        ids.sort(key=lambda job_id: place.get(job_id, job_id))
    return ids
