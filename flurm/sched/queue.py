"""The pending queue: which jobs the scheduler considers, and in which order.

The order lists each job once, at the best rank that it has in any of its partitions and QOS (`ranking`).
"""

from array import array
from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import filterfalse
from typing import Any

from flurm.core.jobs.budget import excess_work
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.records.state_diff import changed_jobs
from flurm.sched.budget import find_over_budget
from flurm.sched.ranking import Ranking, SortKey, sort_key, with_other_components

_MAX_SINGLE_MOVES = 100
"""More jobs than this are merged in bulk, because each single move may shift the whole queue."""
_PENDING, _NO_FLAGS = JobState.PENDING, JobFlag.NONE


class QueueOrder(tuple[int, ...]):
    """The IDs of all ready pending jobs except those in `excluded`, in the standard order.

    A planner can follow such an order from the changed jobs alone. It has to read any other sequence in full.
    """

    excluded: frozenset[int] = frozenset()

    def without(self, ids: Iterable[int]) -> QueueOrder:
        """Return the order without these jobs."""
        if not (removed := frozenset(ids)):
            return self
        order = QueueOrder(filterfalse(removed.__contains__, self))
        order.excluded = self.excluded | removed
        return order


class PackedOrder(Sequence[int]):
    """A `QueueOrder` without exclusions, stored as an array.

    Each event makes a new order. For 200,000 jobs, a tuple takes 20 ms to build and free, and an array 0.1 ms.
    """

    excluded: frozenset[int] = frozenset()

    def __init__(self, ids: array[int]) -> None:
        """Copy the sorted job IDs."""
        self._ids = ids[:]

    def __len__(self) -> int:
        """Return the number of jobs."""
        return len(self._ids)

    def __iter__(self) -> Iterator[int]:
        """Iterate over the job IDs."""
        return iter(self._ids)

    def __getitem__(self, index: int | slice) -> Any:
        """Return one job ID, or a tuple of them for a slice."""
        return tuple(self._ids[index]) if isinstance(index, slice) else self._ids[index]

    @cached_property
    def as_tuple(self) -> QueueOrder:
        """The job IDs as a tuple, which is built on first use."""
        return QueueOrder(self._ids)

    def without(self, ids: Iterable[int]) -> StandardOrder:
        """Return the order without these jobs."""
        return self.as_tuple.without(removed) if (removed := frozenset(ids)) else self


StandardOrder = QueueOrder | PackedOrder


def unpacked(order: tuple[int, ...] | PackedOrder) -> tuple[int, ...]:
    """Return an order as the tuple that scheduler plugins expect."""
    return order.as_tuple if isinstance(order, PackedOrder) else order


def queue_order(cluster: Cluster, now_s: int) -> QueueOrder:
    """Return the IDs of the ready pending jobs in scheduling order. An array record is one entry."""
    return PendingQueue(cluster, now_s).order


class PendingQueue:
    """The scheduling order of pending jobs (`order`), maintained incrementally across states."""

    def __init__(self, cluster: Cluster, now_s: int, *, defers: bool = True) -> None:
        """Sort the pending jobs that are ready at `now_s` into `order`, and track the others' begin times.

        `defers` leaves out a user's jobs beyond their estimated budget. The controller measures their cost instead.
        """
        self._cluster, self._now_s, self._defers = cluster, now_s, defers
        self._ranking = Ranking.of(cluster)
        self._excess_work: dict[int, int] = {}
        """By job id, for the ready jobs that count against the scheduling budget."""
        ids = sorted(cluster.pending)  # Usually close to the final order.
        self._sort_keys = self._compute_sort_keys([*map(cluster.jobs.__getitem__, ids)])
        not_ready = filterfalse(self._sort_keys.__contains__, ids) if len(self._sort_keys) < len(ids) else ()
        self._begin_times = BeginTimes(map(cluster.jobs.__getitem__, not_ready), now_s)
        self._ids = array("I", sorted(self._sort_keys, key=self._sort_keys.__getitem__))
        self._set_order()

    @property
    def order(self) -> QueueOrder:
        """The job IDs in scheduling order, as a tuple."""
        return self.packed_order.as_tuple if isinstance(self.packed_order, PackedOrder) else self.packed_order

    def _set_order(self) -> None:
        """Set `packed_order` to the sorted job IDs, without the jobs that are too expensive to evaluate."""
        expensive = sorted(self._excess_work.items(), key=lambda item: self._sort_keys[item[0]])
        self.over_budget = find_over_budget(self._cluster, expensive)
        if not self._defers:
            self.over_budget = self.over_budget._replace(deferred=())
        self.packed_order = PackedOrder(self._ids).without((*self.over_budget.to_hold, *self.over_budget.deferred))

    def advance(self, cluster: Cluster, now_s: int) -> PendingQueue:
        """Return the queue for a new state: this one updated in place, or a new one if that is cheaper."""
        if now_s < self._now_s or Ranking.of(cluster) != self._ranking:
            return PendingQueue(cluster, now_s, defers=self._defers)
        ids = {*self._begin_times.pop_due(now_s), *with_other_components(cluster, changed_jobs(self._cluster, cluster))}
        self._cluster, self._now_s = cluster, now_s
        work_before = {job_id: self._excess_work.pop(job_id) for job_id in self._excess_work.keys() & ids}
        for job_id in ids:
            self._begin_times.update(job_id, cluster, now_s)
        keys = self._compute_sort_keys(cluster.jobs[job_id] for job_id in ids if job_id in cluster.pending)
        moved = [job_id for job_id in ids if keys.get(job_id) != self._sort_keys.get(job_id)]
        if len(moved) > len(cluster.pending) // 4 + 100:
            return PendingQueue(cluster, now_s, defers=self._defers)
        if len(moved) > _MAX_SINGLE_MOVES:
            self._move_all(moved, keys)
        else:
            for job_id in moved:
                self._move(job_id, keys.get(job_id))
        if moved or work_before or not self._excess_work.keys().isdisjoint(ids):
            self._set_order()
        return self

    def _compute_sort_keys(self, jobs: Iterable[Job]) -> dict[int, SortKey]:
        """Return sort keys (lowest first) by ID for the ready jobs, and record any excess evaluation cost."""
        cluster, now_s, ranking, keys = self._cluster, self._now_s, self._ranking, {}
        by_spec: dict[JobSpec, tuple[int, int | None]] = {}
        for job in jobs:
            if not is_ready(job, now_s):
                continue
            if (known := by_spec.get(job.spec)) is None:
                known = by_spec[job.spec] = excess_work(cluster, job.spec), ranking.single_level(job.spec)
            work, level = known
            if work:
                self._excess_work[job.id] = work
            if level is None or job.het_components:
                keys[job.id] = ranking.best_key(cluster, job)
            else:
                keys[job.id] = sort_key(job, level, job.priority, 0)
        return keys

    def _move_all(self, ids: list[int], keys: dict[int, SortKey]) -> None:
        """Reposition many jobs in one merge. Jobs without a new key are removed."""
        removed = sorted(self._sort_keys[job_id] for job_id in ids if job_id in self._sort_keys)
        remaining, start = array("I"), 0
        for end in self._positions(removed, self._ids):
            remaining += self._ids[start:end]
            start = end + 1
        remaining += self._ids[start:]
        for *_, job_id in removed:
            del self._sort_keys[job_id]
        added = sorted(keys[job_id] for job_id in ids if job_id in keys)
        self._ids, start = array("I"), 0
        for key, end in zip(added, self._positions(added, remaining), strict=True):
            self._sort_keys[job_id := key[-1]] = key
            self._ids += remaining[start:end]
            self._ids.append(job_id)
            start = end
        self._ids += remaining[start:]

    def _positions(self, keys: list[SortKey], ids: Sequence[int]) -> Iterator[int]:
        """Yield the position or insertion point of each sorted key in the sorted `ids`."""
        index, key_of = 0, self._sort_keys.__getitem__
        # Changed jobs are usually adjacent, so check the next position before bisecting.
        for key in keys:
            if index < len(ids) and key_of(ids[index]) < key:
                index += 1
                if index < len(ids) and key_of(ids[index]) < key:
                    index = bisect_left(ids, key, index, key=key_of)
            yield index

    def _move(self, job_id: int, key: SortKey | None) -> None:
        """Reposition one job by its new sort key, or remove it if the key is None."""
        if job_id in self._sort_keys:
            del self._ids[bisect_left(self._ids, self._sort_keys[job_id], key=self._sort_keys.__getitem__)]
            del self._sort_keys[job_id]
        if key is not None:
            self._sort_keys[job_id] = key
            insort(self._ids, job_id, key=self._sort_keys.__getitem__)


class BeginTimes:
    """The future begin times of pending jobs, at which the queue changes without any event."""

    def __init__(self, pending: Iterable[Job], now_s: int) -> None:
        """Record the begin times (--begin) of the pending jobs that may start only after `now_s`."""
        self._times_s = {job.id: job.spec.begin_s for job in pending if job.spec.begin_s > now_s}

    @property
    def next_s(self) -> int | None:
        """The earliest begin time, or None."""
        return min(self._times_s.values(), default=None)

    def update(self, job_id: int, cluster: Cluster, now_s: int) -> None:
        """Record or remove the begin time of a job that has changed."""
        if job_id in cluster.pending and (begin_s := cluster.jobs[job_id].spec.begin_s) > now_s:
            self._times_s[job_id] = begin_s
        else:
            self._times_s.pop(job_id, None)

    def pop_due(self, now_s: int) -> list[int]:
        """Remove and return the IDs of jobs whose begin time has been reached."""
        if not self._times_s or min(self._times_s.values()) > now_s:
            return []
        due_ids = [job_id for job_id, begin_s in self._times_s.items() if begin_s <= now_s]
        for job_id in due_ids:
            del self._times_s[job_id]
        return due_ids


def is_ready(job: Job, now_s: int) -> bool:
    """Return whether a job is pending, not held, past its begin time and free of dependencies."""
    if job.priority == 0 or job.dependencies or job.spec.begin_s > now_s:
        return False
    return job.state is _PENDING and (job.flags is _NO_FLAGS or (job.is_pending and not job.flags & JobFlag.REVOKED))


def partitions_to_try(cluster: Cluster, job: Job) -> list[str]:
    """Return the partitions that a job may run in, by descending tier and then in requested order."""
    requested = job.spec.partitions or (job.partition,)
    if len(requested) == 1:
        return list(requested)
    partitions = [cluster.partitions[name] for name in requested if name in cluster.partitions]
    if any(p.min_nodes > 1 for p in partitions):
        partitions = [effective_limits_of(cluster, job.spec, p.name).relax_partition(p) for p in partitions]
    widest = max(_max_useful_nodes(job.spec), min((p.min_nodes for p in partitions), default=0))
    return [p.name for p in sorted(partitions, key=lambda p: -p.priority_tier) if p.min_nodes <= widest]


def _max_useful_nodes(spec: JobSpec) -> int:
    """Return the largest number of nodes that a job can use.

    If the job were widened further for a partition's MinNodes, its srun would start a task on every node.
    """
    if spec.max_nodes is not None or spec.tres_per_job or spec.required_nodes:
        return UNLIMITED  # Node selection decides.
    return max(spec.min_nodes, spec.num_tasks or spec.min_cpus // (spec.cpus_per_task or 1))
