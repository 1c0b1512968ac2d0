"""One scheduling cycle: decide which pending jobs start now and why the others wait.

A cycle evaluates queue entries in rank order. A job that fits starts (`job_start`), and one that does not blocks its
partition. The effect on later jobs depends on `depth`, the number of blocked jobs per partition that get a backfill
reservation:

- 0 (FIFO): no further job starts in the partition or on its nodes.
- 1 (EASY backfill): a job may start if it does not delay the first blocked job.
- More (up to conservative backfill): a job may start if it delays none of that many jobs.

`plan` evaluates the whole queue in one cycle. The controller spreads the same work over many short cycles
(`incremental`).
"""

from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from itertools import filterfalse

from flurm.core.commands import PendingUpdate
from flurm.core.jobs.unknown_times import START_TOLERANCE_S
from flurm.core.records.cluster import Cluster
from flurm.sched.backfill import Effort
from flurm.sched.cache.cycle_cache import CycleCache
from flurm.sched.cache.pending_reasons import PendingReasons
from flurm.sched.cache.queue_entries import RANK, JobGroup, QueueEntry
from flurm.sched.cache.queue_index import QueueIndex
from flurm.sched.job_start import AttemptResult, JobStarter, NoFit
from flurm.sched.queue import BeginTimes
from flurm.sched.ranking import Ranking
from flurm.sched.results import PendingReason, Plan

__all__ = ["START_TOLERANCE_S", "AttemptResult", "NoFit", "Plan", "SchedulingCycle", "plan"]

RECHECK_INTERVAL_S = 30
"""Used when time alone may let a job start but the exact time is unknown."""


def plan(cluster: Cluster, order: Iterable[int], now_s: int, *, depth: int = 1) -> Plan:
    """Run one scheduling cycle, and return the jobs to start and the reasons that the others wait.

    `order` lists the pending job IDs by precedence. A job with several partitions or QOS has that place for the best of
    them, and a later place for those in which it ranks lower. `depth` is the number of blocked jobs per partition that
    get a backfill reservation; 0 means FIFO.
    """
    cycle = SchedulingCycle(CycleCache(cluster, now_s), depth)
    cycle.schedule(order)
    return cycle.result()


class SchedulingCycle(JobStarter):
    """A scheduling cycle in progress, for the cluster state and time of its cache."""

    def __init__(self, memory: CycleCache, depth: int, index: QueueIndex | None = None) -> None:
        """Begin a cycle for the cluster state and time in `memory`, the cache kept between cycles.

        `depth` is as for `plan`. `index` is a queue with the results of earlier cycles; by default, it is empty.
        """
        self.index = index or QueueIndex(Ranking.of(memory.cluster))
        super().__init__(memory, depth, self.index.table)
        self.updates: dict[int, PendingUpdate] = {}
        self.considered = 0
        self._order: tuple[int, ...] = ()
        self._starting: dict[int, PendingReason | None] = {}
        """By job ID, the results that make a job's further entries unnecessary."""

    def schedule(self, order: Iterable[int]) -> None:
        """Evaluate these jobs, which are queued behind all jobs that this cycle has already seen."""
        index, seen = self.index, len({*self._order})
        self._order += tuple(order)
        groups = index.follow_order(self.cluster, self.now_s, (), self._order).changed
        heads = (next((entry for entry in group.members if entry.key >= seen), group.members[0]) for group in groups)
        heap = [(entry.key, entry) for entry in heads]
        heapify(heap)
        while heap:
            _, entry = heappop(heap)
            if self.evaluate(entry) and (following := index.groups[entry.group_key].member_after(entry)):
                heappush(heap, (following.key, following))
        self.considered, self.updates = len(index.entries), PendingReasons(index).updates_for(index.entries)

    def result(self, begin_times: BeginTimes | None = None) -> Plan:
        """Return the plan of all decisions made so far. `begin_times` saves a search of the pending jobs."""
        cluster, queued = self.cluster, self.index.entries
        if begin_times is None:
            others = filterfalse(queued.__contains__, cluster.pending) if len(queued) < len(cluster.pending) else ()
            begin_times = BeginTimes(map(cluster.jobs.__getitem__, others), self.now_s)
        wakes = {begin_times.next_s, *self._eligibility.wakes_s, *self._preemptor.wakes_s}
        depends_on_time = (
            cluster.accounting.enforces_limits or self._calendar.resolved or self._settings.min_age_reserve_s
        )
        if depends_on_time and len(queued) > [*self._starting.values()].count(None):
            wakes.add(self.now_s + RECHECK_INTERVAL_S)
        wake_s, preemptions = min(filter(None, wakes), default=None), tuple(self._preemptor.decided.values())
        updates, reasons = tuple(self.updates.values()), PendingReasons(self.index)
        return Plan(tuple(self.starts), updates, wake_s, self.considered, preemptions, {}, reasons)

    def evaluate(self, entry: QueueEntry, effort: Effort = Effort.REPLAN) -> bool:
        """Start an entry's job or record its pending reason. Entries must be evaluated in rank order.

        Return whether the next member of its group needs an evaluation of its own. Raises `UnplannedJobsAheadError` if
        the decision has to wait.
        """
        index, job, group = self.index, entry.job, self.index.groups[entry.group_key]
        self.tried_shapes, self.obstacles = [], []
        components = [*filter(None, map(index.entries.get, job.het_components))]
        if components and entry is not min(components, key=RANK):
            index.table.remove(entry)  # The best-ranked component stands for the whole job.
            return False
        self.backfill.begin(entry, effort, index.entries_of(job.id))
        try:
            reason = self._starting[job.id] if job.id in self._starting else self._try_entry(entry, group)
        finally:
            self.backfill.finish()
        is_starting = reason is None or reason.is_start_in_progress
        is_individual = is_starting or self.backfill.is_individual or bool(components)
        for each in components or (entry,):
            each.reason, each.is_starting = reason if is_individual else None, is_starting
            index.unreported[each.job.id] = None
            if is_starting:
                self._starting[each.job.id] = reason
            if is_individual or each in index.table.claims:
                index.groups[each.group_key].evaluated[each] = None
        if reason is not None:
            self.obstacles.append(reason)
            if not is_individual:
                self._share_reason(group, entry, reason)
        return is_individual

    def _try_entry(self, entry: QueueEntry, group: JobGroup) -> PendingReason | None:
        """Try to start a job, array record or heterogeneous job. Return its pending reason, or None."""
        job = entry.job
        if job.het_components:
            return self._start_hetjob(self.cluster.components_of(job), self.index.entries)
        if group.qos != job.spec.qos:
            job = job.with_(spec=job.spec.with_(qos=group.qos))
        if job.array is None:
            return self.try_to_start(job, None, group.partitions)
        return self._start_array_tasks(job, job.array, group.partitions)

    def _share_reason(self, group: JobGroup, entry: QueueEntry, reason: PendingReason) -> None:
        """Give an entry's pending reason to the later members of its group, and cancel their reservations.

        They keep the reservations if the entry's own is merely not planned yet.
        """
        index, before, group.reason = self.index, group.reason, reason
        if not self._order and (before is None or before.as_recorded != reason.as_recorded):
            index.report(group.members)
        for member in [member for member in group.evaluated if member.key > entry.key]:
            if member.is_starting or member.reason is None or not entry.lacks_reservation:
                del group.evaluated[member]
                index.table.remove(member)
                member.reason, member.is_starting, index.unreported[member.job.id] = None, False, None
