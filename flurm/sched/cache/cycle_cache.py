"""Cache of free resources, active jobs and pending jobs, kept between scheduling cycles.

The cache saves work but never affects a decision. It is updated from the jobs and nodes that have changed. When the
configuration or a node's definition changes, only the data derived from job records is kept.
"""

from __future__ import annotations

from itertools import filterfalse
from operator import attrgetter, is_

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.state_diff import changed_nodes
from flurm.core.select.placement import FreeResources
from flurm.sched.cache.job_cache import JobCache
from flurm.sched.cache.queue_chunks import ChunkCache
from flurm.sched.queue import BeginTimes

scheduling_config_of = attrgetter(
    "node_order", "shape_version", "machine_version", "partitions", "settings", "scheduling", "accounting", "registry",
    "priority_state.fair_shares",
)  # fmt: skip
_LIMIT_FIELDS = attrgetter("spec", "partition", "allocation", "is_completing")


class CycleCache:
    """The scheduler's derived data for one cluster state at one time."""

    def __init__(self, cluster: Cluster, now_s: int) -> None:
        """Compute the scheduler's free resources and active job index; pending jobs are cached later."""
        self.cluster, self.now_s = cluster, now_s
        self.free, self.active_jobs, self.job_cache = (
            FreeResources.from_cluster(cluster),
            ActiveJobIndex(cluster),
            JobCache(),
        )
        self.chunks = ChunkCache(self.job_cache)
        self._begin_times: BeginTimes | None = None

    def next_begin_s(self) -> int | None:
        """Return the earliest future begin time of a pending job, or None."""
        if self._begin_times is None:
            uncached = filterfalse(self.job_cache.entries.__contains__, self.cluster.pending)
            self._begin_times = BeginTimes(map(self.cluster.jobs.__getitem__, uncached), self.now_s)
        self._begin_times.pop_due(self.now_s)
        return self._begin_times.next_s

    def can_advance(self, cluster: Cluster, now_s: int) -> bool:
        """Return whether the cache is reusable: the clock has not gone back and it has not grown too large."""
        return (
            now_s >= self.now_s and self.job_cache.miss_count < 8 * (len(cluster.pending) + len(cluster.active)) + 1000
        )

    def has_same_config(self, cluster: Cluster) -> bool:
        """Return whether `cluster` has the same configuration objects as the cached state."""
        return all(map(is_, scheduling_config_of(cluster), scheduling_config_of(self.cluster)))

    def advance(self, cluster: Cluster, now_s: int, changed: list[int]) -> None:
        """Update the cache to a new state, given the IDs of the jobs that have changed."""
        active_ids = [job_id for job_id in changed if job_id in self.active_jobs.jobs or job_id in cluster.active]
        self._update_nodes(cluster, bool(active_ids))
        self.cluster, self.now_s = cluster, now_s
        for job_id in active_ids:
            self._update_active_job(
                self.active_jobs.jobs.get(job_id), cluster.jobs[job_id] if job_id in cluster.active else None
            )
        for job_id in changed:
            self.job_cache.entries.pop(job_id, None)
            self.chunks.invalidate(job_id, is_removed=job_id not in cluster.pending)
            if self._begin_times is not None:
                self._begin_times.update(job_id, cluster, now_s)

    def _update_nodes(self, cluster: Cluster, active_changed: bool) -> None:
        """Update free resources incrementally, or rebuild them and clear configuration-dependent data."""
        if self.has_same_config(cluster):
            names = changed_nodes(self.cluster, cluster)
            if free := self.free.updated(cluster, names) if names or active_changed else self.free:
                self.free = free
                return
        self.free = FreeResources.from_cluster(cluster)
        self.active_jobs.clear_caches()
        self.job_cache.clear_limits()

    def _update_active_job(self, before: Job | None, after: Job | None) -> None:
        """Replace a job in the active job index and invalidate the limit checks that it affects."""
        if before is not None:
            self.active_jobs.remove(before.id)
        if after is not None:
            self.active_jobs.add(after)
        if self.cluster.accounting.enforces_limits and not (
            before and after and _LIMIT_FIELDS(before) == _LIMIT_FIELDS(after)
        ):
            for job in filter(None, (before, after)):
                self.job_cache.invalidate(effective_limits_of(self.cluster, job.spec, job.partition).groups)
