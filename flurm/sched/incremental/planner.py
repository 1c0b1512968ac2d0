"""The incremental planner, which the controller runs after every event.

It keeps the queue, the pending reasons and the backfill reservations from one cycle to the next. Each cycle does this:

1. It compares the cluster with the previous state, and turns the differences into work (`quick_pass`).
2. It does that work within a time budget, with a slice of the backfill sweep if one is due (`walk`, `sweep`).
3. It reports the jobs to start, the changed pending reasons, and when it needs the next cycle.

Every start is decided on the latest state, and respects the reservations of all jobs that rank higher. The planner does
not assume that its plans are applied. Nothing here is replicated: a new leader begins with a sweep.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from operator import attrgetter

from msgspec.structs import replace

from flurm.core.records.cluster import Cluster
from flurm.core.select.exclusive_blocks import widen
from flurm.sched.backfill import RESERVED_JOBS, Effort
from flurm.sched.backfill_table import UNPLANNED
from flurm.sched.cache.cycle_cache import Changes, CycleCache
from flurm.sched.cache.pending_reasons import PendingReasons
from flurm.sched.cache.queue_entries import RANK, JobGroup
from flurm.sched.cache.queue_index import QueueChanges, QueueIndex
from flurm.sched.incremental.quick_pass import PartitionWork, nodes_of
from flurm.sched.incremental.sweep import Sweep
from flurm.sched.incremental.user_time import UserTime
from flurm.sched.incremental.waiting_groups import WaitingGroups
from flurm.sched.incremental.walk import Clock, QueueWalk
from flurm.sched.plan import SchedulingCycle
from flurm.sched.queue import BeginTimes, PackedOrder, StandardOrder
from flurm.sched.ranking import Ranking, with_other_components
from flurm.sched.results import Plan, Progress

BUDGET_S = 0.01
"""The time that one cycle may spend on the sweep, and on the quick pass of each set of partitions."""
BUDGET_PER_JOB_S = 5e-6
"""Additional time for a policy that reads the whole queue in every cycle, so that it needs fewer cycles."""
SHORT_QUEUE = 16
"""A queue of up to this many jobs is swept completely after every change."""
START_STREAK = 3
"""After this many cycles in quick succession that start jobs, a new sweep waits for a pause, up to MAX_DEFERRAL_S.

Reservations for a stream of short jobs would be outdated at once. The quick pass still makes those that matter,
but it waits too while no core is free.
"""
STREAK_PAUSE_S, MAX_DEFERRAL_S = 0.05, 1.0
MAX_EARLY_ENDS = 3
"""Only this many cycles in a row end early, or a stream of starts and events would prevent all other work."""
BUSY_S = 1.0
"""For this long after a start, the sweep pauses longer, so that fewer events wait for one of its slices."""
MAX_REPORTED_JOBS = 2000
"""The number of job records that one cycle compares with their pending reasons."""
_NODE_NUMBERING = attrgetter("node_order", "shape_version")
_ELIGIBILITY_INPUTS = attrgetter(
    "machine_version", "partitions", "settings", "scheduling", "accounting", "registry", "reservations", "pools",
    "buffers", "license_deficits", "priority_state.fair_shares", "daemons_version", "shortages", "input_nodes",
)  # fmt: skip
"""The parts of the state whose change can let any job start."""
_RULES = attrgetter(
    "partitions", "settings", "scheduling", "accounting", "registry", "reservations", "shortages", "input_nodes"
)
"""The parts of the state with which an administrator, or the state of a node's disk, holds jobs back."""
_USAGE = attrgetter("usage", "qos_usage")


class IncrementalPlanner:
    """Runner of short scheduling cycles that continue each other's work. Not thread-safe."""

    def __init__(self, clock: Clock, *, reads_whole_queue: bool = False, cpu_clock: Clock | None = None) -> None:
        """Start without any earlier results. `clock` measures the time budgets.

        `reads_whole_queue` means that the caller visits every job in each cycle, even in the standard order.
        `cpu_clock` measures the time that is charged to users. Without it, nothing is charged.
        """
        self._cpu_clock = cpu_clock or (lambda: 0.0)
        self._clock, self._reads_whole_queue = clock, reads_whole_queue
        self._state: _PlannerState | None = None
        self.latest_state: Callable[[], Cluster] | None = None
        """Returns the controller's current state, so that a cycle can give way to a submission or a job's end."""

    def plan(self, cluster: Cluster, order: Iterable[int], now_s: int, *, depth: int = 1) -> Plan:
        """Run one cycle. The arguments are as for `flurm.sched.plan.plan`, and `Plan.progress` tells what remains."""
        state, self._state = self._state, None  # A failure must not leave half-updated results.
        is_outdated = (
            partial(_has_event, self.latest_state, self.latest_state()) if self.latest_state else lambda: False
        )
        order = order if isinstance(order, tuple | PackedOrder) else tuple(order)
        basis = Ranking.of(cluster), depth, isinstance(order, StandardOrder)
        if state is None or state.basis != basis or now_s < state.cache.now_s:
            state = self._state_class()(cluster, order, now_s, basis)
        else:
            state.follow(cluster, order, now_s)
        is_slow = self._reads_whole_queue or not isinstance(order, StandardOrder)
        budget_s = BUDGET_S + (BUDGET_PER_JOB_S * len(order) if is_slow else 0)
        result = state.run_cycle(self._clock, self._cpu_clock, budget_s, is_outdated)
        self._state = state
        return result

    def _state_class(self) -> type[_PlannerState]:
        return _PlannerState


def _has_event(latest_state: Callable[[], Cluster], before: Cluster) -> bool:
    """Return whether a node or the set of pending jobs has changed since the state `before`."""
    latest = latest_state()
    return latest.nodes is not before.nodes or latest.pending is not before.pending


class _PlannerState:
    """The queue with its results, and the unfinished work."""

    def __init__(self, cluster: Cluster, order: Sequence[int], now_s: int, basis: tuple[Ranking, int, bool]) -> None:
        """Index the queue, with all work to do. `basis` is (ranking, depth, whether the order is standard)."""
        self.basis, self.cache, self._index = basis, CycleCache(cluster, now_s), QueueIndex(basis[0])
        self._begin_times = BeginTimes(map(cluster.jobs.__getitem__, cluster.pending), now_s)
        self._sweep, self._waiting, self._user_time = Sweep(), WaitingGroups(), UserTime()
        self._work: dict[tuple[str, ...], PartitionWork] = defaultdict(PartitionWork)
        self._effort, self._early_ends = Effort.KEEP, 0
        self._order, self._last_plan = order, Plan()
        self._revisit: Iterable[JobGroup] = ()
        self._wake_s: int | None = None
        self._unscanned_nodes = self._start_streak = 0
        self._last_start_s = 0.0
        self._list(self._update_queue(order, [*order]).changed)

    def follow(self, cluster: Cluster, order: Sequence[int], now_s: int) -> None:
        """Move to a new cluster state, and add the work that the differences call for."""
        before, changes = self.cache.cluster, self.cache.advance(cluster, now_s)
        for job_id in changes.job_ids:
            self._begin_times.update(job_id, cluster, now_s)
        queue = self._update_queue(order, [*changes.job_ids, *self._begin_times.pop_due(now_s)])
        for group in queue.changed:
            self._waiting.forget(group)
        self._waiting.follow(queue.reordered)
        self._sweep.follow((*queue.changed, *queue.reordered))
        if is_renumbered := _NODE_NUMBERING(before) != _NODE_NUMBERING(cluster):
            self._index.discard_results()
            self._list(self._index.groups.values())
        for entry in self._index.table.reserved_on(changes.nodes & ~self.cache.free.usable):
            self._index.table.remove(entry)
            entry.reason = None
            self._list([self._index.groups[entry.group_key]])
        if self._wake_s is not None and now_s >= self._wake_s:
            self._wake_s, changes = None, changes._replace(nodes=self.cache.free.usable | changes.nodes)
            self._sweep.request()
        if cluster.avoided_nodes is not before.avoided_nodes or cluster.directory is not before.directory:
            changes = changes._replace(nodes=self.cache.free.usable | changes.nodes)
        if _RULES(before) != _RULES(cluster):
            self._list_released_groups(before)
            changes = changes._replace(nodes=self.cache.free.usable | changes.nodes)
        self._add_quick_work(before, changes, queue)
        # The last cycle may have stopped at its limit of preemptions.
        if is_renumbered or self._last_plan.preemptions or _ELIGIBILITY_INPUTS(before) != _ELIGIBILITY_INPUTS(cluster):
            self._sweep.request(is_urgent=True)
        if (
            changes.nodes
            or changes.active_jobs
            or queue.changed
            or queue.reordered
            or _USAGE(before) != _USAGE(cluster)
        ):
            self._sweep.request()

    def _update_queue(self, order: Sequence[int], job_ids: list[int]) -> QueueChanges:
        """Bring the index up to date, given the jobs whose record or readiness has changed."""
        cluster, now_s, previous, self._order = self.cache.cluster, self.cache.now_s, self._order, order
        if isinstance(order, StandardOrder) and isinstance(previous, StandardOrder):
            ids = with_other_components(cluster, (*job_ids, *(order.excluded ^ previous.excluded)))
            return self._index.follow_standard_order(cluster, now_s, sorted(ids), order.excluded)
        return self._index.follow_order(cluster, now_s, sorted(with_other_components(cluster, job_ids)), order)

    def _list_released_groups(self, before: Cluster) -> None:
        """List the groups that a change of the rules may have released.

        They have no reservations. If they waited for the sweep, jobs of lower rank would take their resources first.
        """
        partitions, groups = self.cache.cluster.partitions, self._index.groups.values()
        changed = {name for name, partition in partitions.items() if partition != before.partitions.get(name)}
        self._list(group for group in groups if not changed.isdisjoint(group.partitions))
        self._list(self._waiting.not_waiting_for_nodes(groups))

    def _add_quick_work(self, before: Cluster, changes: Changes, queue: QueueChanges) -> None:
        """List the groups that have changed or been helped, and start scans of the changed nodes' partitions."""
        cluster, nodes, jobs = self.cache.cluster, changes.nodes | queue.released_nodes, [*changes.active_jobs]
        for job in filter(None, map(self.cache.active_jobs.jobs.get, [job.id for job in jobs])):
            if job.allocation is not None and not job.is_completing:  # Its expected end may have moved.
                nodes |= job.allocation.node_mask
        for held in (job.allocation for job in jobs):
            if held is not None and held.exclusive_in is not None:  # The idle nodes of its blocks may have opened.
                nodes |= widen(self.cache.free.layout.hierarchies, held.exclusive_in, held.node_mask)
        # A planned start may have been dropped, or the job may already have ended again.
        for start in self._last_plan.starts if changes.started_count < len(self._last_plan.starts) else ():
            nodes |= start.allocation.node_mask
            jobs.append(before.jobs[start.job_id].with_(partition=start.partition))
        self._index.unreported |= {update.job_id: None for update in self._last_plan.outlooks}
        moved = [*filter(self._is_listed, queue.reordered)]
        self._list((*queue.changed, *moved, *self._revisit, *self._waiting.helped_by(cluster, jobs)))
        nodes |= self._reordered_nodes(before, queue)
        self._index.table.generation += bool(nodes or jobs)
        for partitions, requests in self._waiting.node_requests.items() if nodes else ():
            if own_nodes := nodes & nodes_of(cluster, partitions):
                self._work[partitions].start_scan(requests, own_nodes)

    def _reordered_nodes(self, before: Cluster, queue: QueueChanges) -> int:
        """Return the nodes to scan because jobs have changed places.

        A priority recalculation reorders the queue in many batches, and one scan after the last is enough.
        """
        cluster = self.cache.cluster
        nodes = nodes_of(cluster, tuple({name for group in queue.reordered for name in group.partitions}))
        if cluster.priority_state.calculated_through is None:
            nodes, self._unscanned_nodes = nodes | self._unscanned_nodes, 0
        elif cluster.priority_state is not before.priority_state:
            nodes, self._unscanned_nodes = 0, nodes | self._unscanned_nodes
        return nodes

    def _list(self, groups: Iterable[JobGroup]) -> None:
        """Have the quick pass evaluate these groups, beginning with their first members."""
        for group in groups:
            self._work[group.partitions].worklist.put(group, group.members[0] if group.members else None)

    def _is_listed(self, group: JobGroup) -> bool:
        return group.partitions in self._work and group in self._work[group.partitions].worklist.next_entries

    def run_cycle(self, clock: Clock, cpu_clock: Clock, budget_s: float, is_outdated: Callable[[], bool]) -> Plan:
        """Do as much of the unfinished work as the time budget allows, and return the decisions."""
        start_s, index, sweep = clock(), self._index, self._sweep
        cycle = SchedulingCycle(self.cache, self.basis[1], index)
        self._list(group for group in self._user_time.due_groups(start_s) if not self._is_listed(group))
        due_s = self._sweep_due_s()
        is_streaming = self._start_streak >= START_STREAK and start_s < self._last_start_s + STREAK_PAUSE_S
        is_short = len(index.entries) <= SHORT_QUEUE and not is_streaming
        # A slow setup, as with many user-exclusive nodes, must not take most of every cycle.
        walk_budget_s = inf if is_short else max(budget_s, 2 * (clock() - start_s))
        has_slice = due_s is not None and (is_short or due_s <= start_s)
        if has_slice and (is_short or not sweep.is_running):
            sweep.start(index.groups.values())
            index.table.backfilled_jobs = 0
        walk = QueueWalk(cycle, self._work, sweep if has_slice else None, self._waiting, self._effort, self._user_time)
        walk.run(
            clock,
            cpu_clock,
            walk_budget_s,
            may_end_early=not is_short and self._early_ends < MAX_EARLY_ENDS,
            ends_when_full=is_streaming and not has_slice,
            is_outdated=is_outdated,
        )
        self._revisit, self._early_ends = walk.revisit, self._early_ends + 1 if walk.has_ended_early else 0
        if walk.postponed:
            self._list((*walk.postponed, *(index.groups[e.group_key] for e in index.table.entries_in(UNPLANNED))))
            self._effort = Effort.COMPLETE
        elif not self._work:
            self._effort = Effort.KEEP
        self._last_plan = self._plan_of(cycle)
        if not cycle.starts:
            cycle.timeline.prepare_next_cycle(self.cache.free)
        end_s, settings, reserved = clock(), cycle.cluster.scheduling.backfill, index.table.entries_in(RESERVED_JOBS)
        is_busy = self._start_streak > 0 and start_s < self._last_start_s + BUSY_S
        report = sweep.end_slice(start_s, end_s, settings, len(reserved), is_busy=is_busy) if has_slice else None
        if self._last_plan.starts:
            self._start_streak = 1 + (self._start_streak if start_s < self._last_start_s + STREAK_PAUSE_S else 0)
            self._last_start_s = end_s
        work_due_s = end_s + (STREAK_PAUSE_S if walk.has_filled_cluster else 0)
        resume_s = work_due_s if self._work or index.unreported else self._sweep_due_s()
        if (deferred_s := self._user_time.due_s) is not None:
            resume_s = deferred_s if resume_s is None else min(resume_s, deferred_s)
        progress = Progress(
            None if resume_s is None else max(0.0, resume_s - end_s),
            sweep.is_running,
            report,
            0.0 if walk.is_interrupted else budget_s,
        )
        return replace(self._last_plan, progress=progress)

    def _sweep_due_s(self) -> float | None:
        """Return the time of the sweep's next slice, or None. A stream of starts defers only a new sweep."""
        due_s = self._sweep.due_s
        if due_s is None or self._sweep.is_running or self._start_streak < START_STREAK:
            return due_s
        return max(due_s, min(self._last_start_s + STREAK_PAUSE_S, due_s + MAX_DEFERRAL_S))

    def _plan_of(self, cycle: SchedulingCycle) -> Plan:
        """Return a cycle's plan with the next pending reason updates and the earliest wake-up time of all cycles."""
        unreported = self._index.unreported
        # The newest first, so that a decision to preempt or stage in does not wait behind a large group.
        ids = [unreported.popitem()[0] for _ in range(min(len(unreported), MAX_REPORTED_JOBS))]
        entries = sorted(filter(None, map(self._index.entries.get, ids)), key=RANK)
        cycle.updates = PendingReasons(self._index).updates_for(entry.job.id for entry in entries)
        result = cycle.result(self._begin_times)
        self._wake_s = min(filter(None, (self._wake_s, result.wake_s)), default=None)
        return replace(result, wake_s=self._wake_s)
