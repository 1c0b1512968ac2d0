"""The evaluations of one short cycle: the quick pass and a slice of the sweep, merged in rank order.

If the work of some partitions has to stop, no lower-ranked job on their nodes is evaluated in this cycle either. It
could take resources that a job ahead of it should get. The exception is a user without credit (`user_time`).
"""

from collections import defaultdict
from collections.abc import Callable
from heapq import heappop, heappush
from math import inf
from typing import Any

from flurm.core.records.enums import Reason
from flurm.sched.backfill import Effort, UnplannedJobsAheadError
from flurm.sched.budget import DEFERRED_REASON
from flurm.sched.cache.queue_entries import JobGroup, QueueEntry
from flurm.sched.incremental.quick_pass import PartitionWork, nodes_of
from flurm.sched.incremental.sweep import Sweep
from flurm.sched.incremental.user_time import FREE_S, UserTime
from flurm.sched.incremental.waiting_groups import WaitingGroups
from flurm.sched.plan import SchedulingCycle
from flurm.sched.results import PendingReason

Clock = Callable[[], float]
"""Returns monotonic seconds."""
MAX_BUDGETS_PER_CYCLE = 5
"""The total time of a cycle, in budgets of one set of partitions."""
START_DELAY_SHARE = 0.1
"""The share of a budget after which a cycle that finds no further start may end early."""
_DEFERRED = PendingReason(Reason.PRIORITY, DEFERRED_REASON)
_SWEEP: tuple[str, ...] = ()
"""The key under which the sweep's time is counted."""


class QueueWalk:
    """One cycle's walk over the entries that need an evaluation."""

    def __init__(
        self,
        cycle: SchedulingCycle,
        work: dict[tuple[str, ...], PartitionWork],
        sweep: Sweep | None,
        waiting: WaitingGroups,
        effort: Effort,
        user_time: UserTime,
    ) -> None:
        """Prepare to do `work` with the given `effort`, and a slice of `sweep`. Finished work is removed."""
        self._cycle, self._work, self._sweep, self._waiting, self._effort = cycle, work, sweep, waiting, effort
        self._heap: list[tuple[Any, tuple[str, ...], QueueEntry]] = []
        self._stopped_nodes, self._user_time = 0, user_time
        self.has_ended_early = self.is_interrupted = self.has_filled_cluster = False
        self.revisit: dict[JobGroup, None] = {}
        """The groups with decisions that hold for this cycle only."""
        self.postponed: list[JobGroup] = []
        """The groups that wait for the reservations of jobs ahead of them."""
        for partitions, each in [*work.items()]:
            each.begin_cycle(cycle)
            self._enqueue(partitions)

    def _enqueue(self, partitions: tuple[str, ...]) -> None:
        """Queue the next entry of the quick pass for some partitions."""
        if (entry := self._work[partitions].first()) is None:
            del self._work[partitions]
        else:
            heappush(self._heap, (entry.key, partitions, entry))

    def run(
        self,
        clock: Clock,
        cpu_clock: Clock,
        budget_s: float,
        *,
        may_end_early: bool,
        ends_when_full: bool,
        is_outdated: Callable[[], bool],
    ) -> None:
        """Evaluate entries until the sweep and each set of partitions has finished or used `budget_s`.

        With `may_end_early`, decided starts wait only for the quick pass of their own partitions, and only while that
        finds more. A walk without starts then also gives way to the event that has made its state outdated. With
        `ends_when_full`, the walk ends at the start that takes the cluster's last free core.
        """
        cycle, spent_s, total_s = self._cycle, defaultdict[tuple[str, ...], float](float), 0.0
        start_count, last_start_s = 0, inf
        visited: PartitionWork | None = None
        while total_s < MAX_BUDGETS_PER_CYCLE * budget_s:
            swept = self._sweep.worklist.first() if self._sweep and spent_s[_SWEEP] < budget_s else None
            is_quick = bool(self._heap) and (swept is None or self._heap[0][0] <= swept.key)
            if (entry := heappop(self._heap)[2] if is_quick else swept) is None:
                break
            group = cycle.index.groups[entry.group_key]
            work, sweep = self._work[group.partitions] if is_quick else None, self._sweep if entry is swept else None
            if (work and spent_s[group.partitions] >= budget_s) or self._is_stopped(group):
                self._stop(group, sweep)
                continue
            start_s = clock()
            if len(cycle.starts) > start_count:
                start_count, last_start_s = len(cycle.starts), start_s
                if ends_when_full and not cycle.timeline.free.nodes_with_cores(1) & cycle.timeline.free.usable:
                    self.has_filled_cluster = True
                    break
            # On thousands of nodes, the search for one reservation can take several budgets.
            is_other_work = start_count > 0 and (work is None or work is not visited)
            if may_end_early and (is_other_work or start_s - last_start_s > START_DELAY_SHARE * budget_s):
                self.has_ended_early = True
                break
            if may_end_early and not start_count and cycle.considered and is_outdated():
                self.has_ended_early = self.is_interrupted = True
                break
            visited = work
            user_id, start_cpu_s = entry.job.spec.user_id, cpu_clock()
            if not entry.is_starting and self._user_time.defers(user_id, group, start_s):
                self._defer(group, entry, work, sweep)
                continue
            is_counted, cpu_s = self._visit(group, entry, work, sweep), cpu_clock() - start_cpu_s
            # The first evaluation also builds the cycle's indexes, so its time says little about the others.
            is_counted = is_counted and cycle.considered > 1
            duration_s = clock() - start_s if is_counted or cpu_s > FREE_S else 0.0
            if cpu_s > FREE_S:  # No time passes in a simulation, which must not depend on the host's speed.
                self._user_time.charge(user_id, group, min(cpu_s, duration_s), len(cycle.cluster.nodes), start_s)
            if is_counted:
                spent_s[_SWEEP if sweep else group.partitions] += duration_s
                total_s += duration_s

    def _defer(self, group: JobGroup, entry: QueueEntry, work: PartitionWork | None, sweep: Sweep | None) -> None:
        """Pass over the rest of a group, and let no later job wait for reservations that its members lack."""
        index = self._cycle.index
        for member in group.evaluated:
            if member.lacks_reservation:
                index.table.remove(member)
                member.lacks_reservation = False
        if group.reason is None and entry.reason is None:
            entry.reason, group.evaluated[entry], index.unreported[entry.job.id] = _DEFERRED, None, None
        if sweep:
            sweep.advance(group, entry, False)
        if work:
            work.advance(group, entry, False)
            self._enqueue(group.partitions)

    def _is_stopped(self, group: JobGroup) -> bool:
        """Return whether a group could use nodes whose higher-ranked work is unfinished."""
        return bool(self._stopped_nodes and self._stopped_nodes & nodes_of(self._cycle.cluster, group.partitions))

    def _stop(self, group: JobGroup, sweep: Sweep | None) -> None:
        """End this cycle's work on a group's nodes, and the slice of `sweep` if that has reached the group."""
        self._stopped_nodes |= nodes_of(self._cycle.cluster, group.partitions)
        if sweep is not None:
            self._sweep = None

    def _visit(self, group: JobGroup, entry: QueueEntry, work: PartitionWork | None, sweep: Sweep | None) -> bool:
        """Evaluate an entry for the quick pass, the sweep or both. Return whether the time counts against a budget.

        Only lasting progress counts. A failed scan and a repeated decision recur in every cycle, and must not keep the
        cycles from ever reaching later jobs.
        """
        cycle, is_repeated = self._cycle, entry.is_starting
        is_scanned = work is not None and sweep is None and not work.is_listed(group, entry)
        if work and is_scanned:
            cycle.backfill.advance_to(entry)
            if not work.accept_scanned():
                self._enqueue(group.partitions)
                return False
        try:
            continues = cycle.evaluate(entry, Effort.REPLAN if sweep else self._effort)
        except UnplannedJobsAheadError:
            entry.reason = None
            self.postponed.append(group)
            self._stop(group, sweep)
            return False
        cycle.considered += 1
        self._waiting.record(group, entry, cycle)
        has_started_tasks = bool(cycle.starts) and cycle.starts[-1].job_id == entry.job.id
        if entry.is_starting or has_started_tasks or cycle.is_at_start_limit:
            self.revisit[group] = None
        if sweep:
            sweep.advance(group, entry, continues)
        if work:
            work.advance(group, entry, continues)
            self._enqueue(group.partitions)
        return not is_repeated and (entry.is_starting or not is_scanned)
