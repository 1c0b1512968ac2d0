"""The pending queue in chunks of a few hundred jobs, so that a cycle can skip most of them.

Far down a long queue, every job gets the cached pending reason of an equivalent job (`job_cache`). A chunk in which all
jobs did so records the reason for each limit group and job class. A later cycle reuses the whole chunk if its jobs,
their order and those reasons are unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, compress, count
from operator import attrgetter

from flurm.core.commands import PendingUpdate
from flurm.core.records.cluster import Cluster
from flurm.sched.cache.job_cache import JobCache, LimitGroup, QueueEntry
from flurm.sched.results import PendingReason

CHUNK_SIZE = 256
"""Actual sizes vary by up to half. This many jobs stay in the CPU cache until they are evaluated."""
_GROUP_AND_CLASS = attrgetter("limit_group", "job_class")


@dataclass(slots=True, eq=False)
class QueueChunk:
    """Consecutive queued jobs and the last cycle's results, which are replaced but never extended."""

    ids: tuple[int, ...]
    entries: list[QueueEntry]
    """The entries of the jobs that are ready."""
    last_cycle: int
    reasons: dict[int, PendingReason] = field(default_factory=dict)
    updates: dict[int, PendingUpdate] = field(default_factory=dict)
    all_cached: bool = False
    """Whether no job needed a full evaluation."""
    class_reasons: dict[QueueEntry, PendingReason] | None = None
    """See `ChunkCache.class_reasons`."""


class ChunkCache:
    """Slices of the pending queue with their results from earlier scheduling cycles.

    The caller must invalidate each job that changes.
    """

    def __init__(self, job_cache: JobCache) -> None:
        """Start with no cached slices of the pending queue; `job_cache` supplies the per-job entries."""
        self._job_cache, self._cycle = job_cache, 0
        self._chunk_by_job: dict[int, QueueChunk] = {}
        self._reusable: dict[int, QueueChunk] = {}
        """Reusable chunks by their first job ID."""
        self._representatives: dict[tuple[LimitGroup, bytes], QueueEntry] = {}

    def begin_cycle(self) -> None:
        """Start a new scheduling cycle, in which no job has been seen yet."""
        self._cycle += 1

    def has_seen(self, job_id: int) -> bool:
        """Return whether the job has appeared in the current scheduling cycle's queue order."""
        return job_id in self._chunk_by_job and self._chunk_by_job[job_id].last_cycle == self._cycle

    def split(self, order: tuple[int, ...], cluster: Cluster, now_s: int) -> Iterator[QueueChunk]:
        """Yield cached or new slices of the pending queue `order`, without jobs already seen in this cycle."""
        start = 0
        while start < len(order):
            cached = self._reusable.get(order[start])
            if cached and cached.last_cycle != self._cycle and cached.ids == order[start : start + len(cached.ids)]:
                cached.last_cycle, start = self._cycle, start + len(cached.ids)
                yield cached
            else:
                ids = order[start : self._chunk_end(order, start)]
                start += len(ids)
                yield self._create_chunk(ids, cluster, now_s)

    def class_reasons(self, chunk: QueueChunk) -> dict[QueueEntry, PendingReason]:
        """Return a queue slice's pending reasons, keyed by one job for each distinct request and limits.

        Every job in the slice must have got its reason from the cache (`all_cached`).
        """
        if chunk.class_reasons is None:
            representatives = map(self._representatives.setdefault, map(_GROUP_AND_CLASS, chunk.entries), chunk.entries)
            chunk.class_reasons = dict(zip(representatives, chunk.reasons.values(), strict=True))
        return chunk.class_reasons

    def invalidate(self, job_id: int, *, is_removed: bool) -> None:
        """Discard the cached slice of the pending queue that contains a changed job.

        `is_removed` means that the job is no longer pending.
        """
        if (
            chunk := self._chunk_by_job.pop(job_id, None) if is_removed else self._chunk_by_job.get(job_id)
        ) is not None:
            self._discard(chunk)

    def _chunk_end(self, order: tuple[int, ...], start: int) -> int:
        """Return the index in the queue `order` at which a new slice from `start` should end.

        It is aligned with a nearby cached slice if possible. Without alignment, each new slice would invalidate the
        next.
        """
        min_end = start + (CHUNK_SIZE + 1) // 2
        begins = map(self._reusable.__contains__, order[min_end : min_end + CHUNK_SIZE] if self._reusable else ())
        return next(compress(count(min_end), begins), start + CHUNK_SIZE)

    def _create_chunk(self, ids: tuple[int, ...], cluster: Cluster, now_s: int) -> QueueChunk:
        """Create a queue slice of the jobs not yet seen in this cycle, discarding slices that held them."""
        chunk = QueueChunk((), [], self._cycle)
        members = dict.fromkeys(ids, chunk)
        for other in filter(None, {*map(self._chunk_by_job.get, ids)}):
            self._discard(other)
            for job_id in other.ids if other.last_cycle == self._cycle else ():
                members.pop(job_id, None)
        chunk.ids = tuple(members)
        chunk.entries = self._job_cache.entries_for(chunk.ids, cluster, now_s)
        self._chunk_by_job |= members
        if len(chunk.entries) == len(members) >= CHUNK_SIZE / 2:  # Time alone can make other jobs ready.
            self._reusable[chunk.ids[0]] = chunk
        return chunk

    def _discard(self, chunk: QueueChunk) -> None:
        """Stop reusing a slice of the pending queue in later scheduling cycles."""
        if self._reusable.get(chunk.ids[0]) is chunk:
            del self._reusable[chunk.ids[0]]


class ChainedReasons(Mapping[int, PendingReason]):
    """A read-only view of several dictionaries of pending reasons, by job ID in queue order."""

    def __init__(self, mappings: Sequence[dict[int, PendingReason]]) -> None:
        """Chain dictionaries from job ID to pending reason, given in queue order, without copying them."""
        self._mappings = tuple(mappings)

    def __getitem__(self, job_id: int) -> PendingReason:
        """Return a job's pending reason from the first mapping that has it. Raises KeyError."""
        for mapping in self._mappings:
            if job_id in mapping:
                return mapping[job_id]
        raise KeyError(job_id)

    def __iter__(self) -> Iterator[int]:
        """Iterate over the pending jobs' IDs in queue order."""
        return chain.from_iterable(self._mappings)

    def __len__(self) -> int:
        """Return the number of jobs that have a pending reason."""
        return sum(map(len, self._mappings))

    def __repr__(self) -> str:
        return repr(dict(chain.from_iterable(mapping.items() for mapping in self._mappings)))
