"""The incremental planner for simulations, in which nobody reads pending reasons or expected starts.

A controller that is not overloaded sweeps the whole queue after each event. A reservation restricts only the jobs
behind it, so here a sweep ends as soon as none of the remaining jobs could start. Their reservations stay as they are
until a later sweep reaches them. A sweep also passes over the reservations that nothing has affected since they were
searched for.
"""

from collections import Counter
from collections.abc import Callable, Container
from functools import cached_property

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.policy.quotas import PREEMPTIBLE_QOS
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job
from flurm.core.select.placement import Demand, FreeResources
from flurm.sched.cache.queue_entries import JobGroup, QueueEntry
from flurm.sched.incremental.planner import _RULES, IncrementalPlanner, _PlannerState
from flurm.sched.incremental.walk import Clock
from flurm.sched.plan import SchedulingCycle
from flurm.sched.reservations import UNCONSTRAINED, ReservationConstraints
from flurm.sched.results import PendingReason, Plan
from flurm.sched.timeline import ClosedAt, Start, Timeline


class _CountingTimeline(Timeline):
    """A timeline that counts free cores before it searches nodes. The count visits every running job once per cycle.

    No start can be earlier than the time from which enough cores are free in total. Most searches that would only
    confirm a reservation end there.
    """

    def __init__(self, cluster: Cluster, now_s: int, free: FreeResources, active_jobs: ActiveJobIndex) -> None:
        """Start from the resources in `free`."""
        super().__init__(cluster, now_s, free, active_jobs)
        has_exclusive_owners = any(each.exclusive_user or each.exclusive_topo for each in cluster.partitions.values())
        self._may_overlap = bool(has_exclusive_owners or cluster.settings.mcs or self.contested or free.shared)
        """Whether jobs and reservations may hold the same cores, so that their counts do not add up."""

    def earliest_start(
        self,
        demand: Demand,
        candidates: int,
        duration_s: int,
        closed_at: ClosedAt | None = None,
        constraints: ReservationConstraints = UNCONSTRAINED,
        ignored: Container[int] = (),
        not_before_s: int = 0,
        not_after_s: int | None = None,
        prefer_busy: bool = False,
    ) -> Start | None:
        """Return the same as `Timeline.earliest_start`."""
        is_wide = demand.cpus > self.free.layout.max_cores * self.free.layout.max_threads
        if is_wide and not (self._may_overlap or self.taken or demand.shared_in or ignored):
            cores = demand.min_free_cpus // self.free.layout.max_threads
            not_before_s = max(not_before_s, self._first_time_with_s(cores, duration_s))
        if not_after_s is not None and not_before_s > not_after_s:
            return None
        return super().earliest_start(
            demand, candidates, duration_s, closed_at, constraints, ignored, not_before_s, not_after_s, prefer_busy
        )

    @cached_property
    def _releases(self) -> list[tuple[int, int]]:
        """The (time, number) of the cores that are free now or that running jobs release."""
        ends = (
            (self.now_s if job.spec.qos == PREEMPTIBLE_QOS else job.end_s, job.allocation)  # Plans let them give way.
            for job in self.active_jobs.jobs.values()
            if job.allocation
        )
        return [(self.now_s, sum(self.free.core_counts)), *((end_s, _count_cores(held)) for end_s, held in ends)]

    def _first_time_with_s(self, cores: int, duration_s: int) -> int:
        """Return the first time from which this many cores are free for a duration, on whichever nodes."""
        changes = Counter[int]()
        for time_s, count in self._releases:
            changes[max(time_s, self.now_s)] += count
        for reservation in self.reservations:
            changes[reservation.start_s] -= (count := _count_cores(reservation.allocation))
            changes[reservation.end_s] += count
        free, since_s = 0, None
        for time_s, change in sorted(changes.items()):
            if since_s is not None and time_s - since_s >= duration_s:
                break
            free += change
            since_s = None if free < cores else since_s or time_s
        return since_s or 0


def _count_cores(allocation: Allocation) -> int:
    return sum([share.cores.bit_count() for share in allocation.shares])


class _LazyCycle(SchedulingCycle):
    """A cycle that can tell cheaply that a job will not start in it."""

    _timeline_class = _CountingTimeline

    def may_start(self, group: JobGroup) -> bool:
        """Return whether a member of a group could start or preempt, given the reservations made so far."""
        job = group.members[0].job
        if _has_alternatives(job) or self.cluster.reservations:
            return True
        free = self.timeline.free
        max_cpus = (
            (free.nodes_with_cores(1) & free.usable).bit_count() * free.layout.max_cores * free.layout.max_threads
        )
        if job.spec.cpus > max_cpus and not (self._may_preempt or free.shared or job.spec.overcommit):
            return False
        for partition in filter(None, map(self.cluster.partitions.get, group.partitions)):
            result = self._eligibility.check(job, partition, None)
            if isinstance(result, PendingReason):
                continue
            shape = result[0]
            if self.timeline.may_fit_now(shape.demand, shape.eligible, shape.blocking_s):
                return True
            if self._may_preempt and self._preemptor.may_preempt(job, shape):
                return True
        return False


def _has_alternatives(job: Job) -> bool:
    """Return whether a job could start, or have its start prepared, in another form than its plain request."""
    spec = job.spec
    return bool(
        job.het_components or spec.prefer or spec.time_min_min or spec.licenses or spec.qos_choices or spec.burst_buffer
    )


class _LazyState(_PlannerState):
    """A planner state in which each cycle is one sweep."""

    _current: frozenset[QueueEntry] = frozenset()
    """The entries whose reservations a search would only confirm, as long as `_inputs` stay the same."""
    _inputs: tuple[object, ...] = ()

    def run_cycle(self, clock: Clock, cpu_clock: Clock, budget_s: float, is_outdated: Callable[[], bool]) -> Plan:
        """Sweep the queue up to the last job that could start, and return the decisions without pending reasons."""
        index, sweep, table = self._index, self._sweep, self._index.table
        cycle, candidates = _LazyCycle(self.cache, self.basis[1], index), [*index.groups.values()]
        inputs = table.generation, _RULES(cycle.cluster)
        current, confirmed = self._current if inputs == self._inputs else frozenset(), set[QueueEntry]()
        self._work.clear()
        sweep.start(candidates)
        table.backfilled_jobs, remaining = 0, sweep.worklist.next_entries
        while (entry := sweep.worklist.first()) is not None:
            if entry in current and self._has_reservation(entry):
                confirmed.add(entry)
                sweep.advance(index.groups[entry.group_key], entry, True)
                continue
            cycle.backfill.advance_to(entry)
            while candidates and not (candidates[-1] in remaining and cycle.may_start(candidates[-1])):
                candidates.pop()
            if not candidates:
                break
            had_reservation, start_count = self._has_reservation(entry), len(cycle.starts)
            sweep.advance(index.groups[entry.group_key], entry, cycle.evaluate(entry))
            if had_reservation or self._has_reservation(entry) or entry.is_starting or len(cycle.starts) > start_count:
                current = frozenset()
            if self._has_reservation(entry) and entry.job.array is None:
                confirmed.add(entry)
        if cycle.starts and cycle.cluster.accounting.enforces_limits:  # A job at a limit loses its reservation.
            confirmed.clear()
        self._current, self._inputs = frozenset(confirmed), inputs
        if cycle.cluster.settings.buffers is None:  # A pending reason is what begins a job's stage-in.
            index.unreported.clear()
        self._last_plan = self._plan_of(cycle)
        return self._last_plan

    def _has_reservation(self, entry: QueueEntry) -> bool:
        claim = self._index.table.claims.get(entry)
        return claim is not None and any(each.start_s > self.cache.now_s for each in claim.reservations)


class LazyPlanner(IncrementalPlanner):
    """An incremental planner that has no time budget and decides only which jobs start or are preempted."""

    def __init__(self) -> None:
        """Start without any earlier results."""
        super().__init__(lambda: 0.0)

    def _state_class(self) -> type[_PlannerState]:
        return _LazyState
