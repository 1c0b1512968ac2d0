"""Grouping of the job queue by user, account, partition and state.

The groups are computed once per version of the queue and shared by all users. Permission checks, most filters and all
counts then examine a few groups instead of up to 100,000 jobs.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from flurm.bridge.context import Context
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.web.viewer import filter_visible_jobs

__all__ = ["JobGroup", "JobGroupCache"]


class JobGroup(NamedTuple):
    """Jobs that are equivalent for permission checks and filters, with `first` as their representative."""

    first: Job
    jobs: list[Job]


class JobGroupCache:
    """The web UI's cache of the queue's jobs, grouped by user, account, partition and state.

    It keeps the groups of the most recently viewed version of the queue.
    """

    def __init__(self) -> None:
        """Start empty. Jobs are grouped when the queue is first viewed."""
        self._cached: tuple[object, list[JobGroup]] = (None, [])

    def visible_groups(self, context: Context) -> list[JobGroup]:
        """Return the jobs that the requester may see, grouped by user, account, partition and state."""
        groups = self._all_groups(context.cluster)
        visible_ids = {job.id for job in filter_visible_jobs(context, [group.first for group in groups])}
        return [group for group in groups if group.first.id in visible_ids]

    def _all_groups(self, cluster: Cluster) -> list[JobGroup]:
        """Group all jobs by user, account, partition and state, caching until the job table changes."""
        jobs, groups = self._cached
        if jobs is not cluster.jobs:
            jobs_by_key = defaultdict(list)
            for job in cluster.jobs.values():
                spec = job.spec
                placement = job.partition, job.allocation is None, job.suspension.by_signal
                jobs_by_key[
                    spec.user_id, spec.account, spec.mcs_label, spec.partitions, placement, job.state, job.flags
                ].append(job)
            groups = [JobGroup(members[0], members) for members in jobs_by_key.values()]
            self._cached = cluster.jobs, groups
        return groups
