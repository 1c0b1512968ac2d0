"""Per-job cache of the pending queue, so that an unchanged job costs only a lookup.

Simple jobs with the same request and partition form a *job class*. The limit check has the same result for all jobs of
one class and `LimitGroup`. It stays cached until a job that counts against one of those limits starts or ends.

Array meta records, throttled arrays, heterogeneous jobs and other special jobs have no class and are evaluated in every
cycle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import filterfalse

import msgspec

from flurm.core.policy.assoc_qos_limits import Measure, UsageGroup
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.sched.cache.equivalence_keys import NO_CLASS, get_key_cache
from flurm.sched.limits import LimitContext
from flurm.sched.queue import is_ready
from flurm.sched.results import PendingReason

_CLOCK: UsageGroup = "clock", 0, None
_HELD, _TIME_MEASURES = Measure.HELD, (Measure.MINUTES_LEFT, Measure.MINUTES_SPENT)


class LimitGroup(msgspec.Struct, gc=False, eq=False):
    """Cached limit checks for the pending jobs with the same user, account, QOS and partitions.

    The jobs also have the same limit overrides. The eligibility checker fills it in.
    """

    limit_reasons: dict[bytes, PendingReason | None] = {}
    """By job class, the reason that blocks the jobs regardless of free resources, or None."""
    context: tuple[Partition, LimitContext] | None = None
    max_nodes: int = 0
    """Jobs of one class share a shape if this value is equal."""


class QueueEntry(msgspec.Struct, gc=False, eq=False):
    """The cache entry of a pending job that is ready to be scheduled."""

    id: int
    job: Job
    job_class: bytes
    limit_group: LimitGroup
    recorded_reason: PendingReason | None = None
    """A pending reason that the job's record is known to match."""


class JobCache:
    """The scheduler's cached data on each ready pending job, by job ID.

    The caller must remove the entry of a job that changes.
    """

    def __init__(self) -> None:
        """Start with no cached pending jobs or limit results."""
        self.entries: dict[int, QueueEntry] = {}
        self.miss_count = 0
        """The number of uncached lookups so far. It bounds the size, since limit groups outlive their entries."""
        self._limit_groups: dict[bytes, LimitGroup] = defaultdict(LimitGroup)
        self._watchers: dict[UsageGroup, set[LimitGroup]] = defaultdict(set)
        self._planned_groups: set[UsageGroup] = set()

    def entries_for(self, ids: Sequence[int], cluster: Cluster, now_s: int) -> list[QueueEntry]:
        """Return the cache entries of the jobs in `ids` that are ready to schedule, creating missing ones."""
        self._add_entries([*filterfalse(self.entries.__contains__, ids)], cluster, now_s)
        return [*filter(None, map(self.entries.get, ids))]

    def _add_entries(self, ids: list[int], cluster: Cluster, now_s: int) -> None:
        """Create a cache entry for each of these jobs that is ready to schedule, and count the misses."""
        entries, limit_groups, key_cache = self.entries, self._limit_groups, get_key_cache(len(cluster.pending))
        for job in [*map(cluster.jobs.get, ids)]:
            if job is not None and is_ready(job, now_s):
                keys = key_cache[job.spec]
                job_class = keys.job_class if _is_independent(job) else NO_CLASS
                entries[job.id] = QueueEntry(job.id, job, job_class, limit_groups[keys.limit_key])
        self.miss_count += len(ids)

    def watch(self, limit_group: LimitGroup, context: LimitContext) -> None:
        """Arrange to clear the pending reasons in `limit_group` when usage under `context`'s limits changes."""
        for bound in context.limits.bounds:
            if (measure := bound.limit.measure) is _HELD:
                self._watchers[bound.group].add(limit_group)
            elif measure in _TIME_MEASURES:
                self._watchers[bound.group].add(limit_group)
                self._watchers[_CLOCK].add(limit_group)

    def invalidate(self, groups: Iterable[UsageGroup]) -> None:
        """Clear the cached limit checks that depend on these usage counters, after a job starts or ends."""
        for group in groups:
            for limit_group in self._watchers.pop(group, ()):
                limit_group.limit_reasons.clear()

    def record_planned_start(self, groups: tuple[UsageGroup, ...]) -> None:
        """Clear the cached limit checks that a planned job start affects, now and at the next cycle.

        `groups` identifies the association and QOS usage counters that the job counts against.
        """
        self._planned_groups.update(groups)
        self.invalidate(groups)

    def begin_cycle(self) -> None:
        """Clear cached limit checks that depend on time or on the last scheduling cycle's planned starts."""
        self.invalidate((*self._planned_groups, _CLOCK))
        self._planned_groups.clear()

    def clear_limits(self) -> None:
        """Discard all cached limits and results, keeping only data derived from job requests."""
        self._watchers.clear()
        for limit_group in self._limit_groups.values():
            limit_group.limit_reasons, limit_group.context = {}, None


def _is_independent(job: Job) -> bool:
    """Return whether a record is one non-heterogeneous job, or one task of an unthrottled array."""
    return not job.het_components and (
        job.array is None or (job.array.task_id is not None and not job.array.max_running)
    )
