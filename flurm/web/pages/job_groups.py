"""Grouping of the job queue by user, account, partition and state.

The groups are shared by all users, and updated from the jobs that have changed since the last page. Permission checks,
most filters and all counts then examine the groups instead of every job. Each group is kept in squeue's order, so a
page of the queue is a short merge.
"""

import heapq
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Hashable
from typing import NamedTuple

from immutables import Map

from flurm.bridge.context import Context
from flurm.core.jobs.arrays import count_jobs
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.state_diff import iter_changed_jobs
from flurm.web.viewer import filter_visible_jobs

_MERGE_FRACTION = 0.05
"""A group in which more than this fraction of the jobs has changed is rebuilt by merging."""
_SORT_CHUNK_SIZE = 2048
"""A sort blocks all other threads, so longer lists are sorted in parts."""


class JobGroup(NamedTuple):
    """Jobs that are equivalent for permission checks and filters, with `first` as their representative."""

    first: Job
    jobs: list[Job]
    """Sorted by `squeue_key`."""
    total: int
    """The number of jobs if each waiting array task counts as one."""

    def with_jobs(self, jobs: list[Job]) -> JobGroup:
        """Return the group with only these of its jobs, which may be none."""
        return JobGroup(self.first, jobs, sum(map(count_jobs, jobs)))


def squeue_key(job: Job) -> tuple[int, int, int]:
    """Return the key that sorts jobs by highest priority, then latest start, then ID."""
    return -job.priority, -job.start_s, job.id


class JobGroupCache:
    """The web UI's cache of the queue's jobs, grouped by user, account, partition and state.

    It keeps the groups of the most recently viewed version of the queue.
    """

    def __init__(self) -> None:
        """Start empty. Jobs are grouped when the queue is first viewed."""
        self._cached: tuple[Map[int, Job], dict[Hashable, JobGroup]] = Map(), {}

    def visible_groups(self, context: Context) -> list[JobGroup]:
        """Return the jobs that the requester may see, grouped by user, account, partition and state."""
        groups = self._all_groups(context.cluster).values()
        visible_ids = {job.id for job in filter_visible_jobs(context, [group.first for group in groups])}
        return [group for group in groups if group.first.id in visible_ids]

    def _all_groups(self, cluster: Cluster) -> dict[Hashable, JobGroup]:
        """Return the groups of all jobs by their key, replacing those whose jobs have changed."""
        jobs, groups = self._cached
        changes = defaultdict[Hashable, tuple[list[Job], list[Job]]](lambda: ([], []))
        for _, old, new in iter_changed_jobs(jobs, cluster.jobs):
            if old is not None:
                changes[group_key(old)][0].append(old)
            if new is not None:
                changes[group_key(new)][1].append(new)
        groups = groups.copy()
        for key, (removed, added) in changes.items():
            _, members, total = groups.pop(key, (None, list[Job](), 0))
            if members := _replace_jobs(members, removed, added):
                total += sum(map(count_jobs, added)) - sum(map(count_jobs, removed))
                groups[key] = JobGroup(members[0], members, total)
        self._cached = cluster.jobs, groups
        return groups


def group_key(job: Job) -> Hashable:
    """Return the fields of a job that permission checks and group filters read."""
    spec = job.spec
    placement = job.partition, job.allocation is None, job.suspension.by_signal
    return spec.user_id, spec.account, spec.mcs_label, spec.partitions, placement, job.state, job.flags


def _replace_jobs(jobs: list[Job], removed: list[Job], added: list[Job]) -> list[Job]:
    """Return a copy of a list that is sorted by `squeue_key`, without `removed` and with `added`."""
    if len(removed) + len(added) > _MERGE_FRACTION * len(jobs):
        removed_ids, starts = {job.id for job in removed}, range(0, len(added), _SORT_CHUNK_SIZE)
        chunks = [sorted(added[start : start + _SORT_CHUNK_SIZE], key=squeue_key) for start in starts]
        return list(heapq.merge((job for job in jobs if job.id not in removed_ids), *chunks, key=squeue_key))
    jobs = jobs.copy()
    for job in removed:
        del jobs[bisect_left(jobs, squeue_key(job), key=squeue_key)]
    for job in added:
        insort(jobs, job, key=squeue_key)
    return jobs
