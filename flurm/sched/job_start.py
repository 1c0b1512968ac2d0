"""The attempt to start one pending job during a scheduling cycle.

Each job goes through these steps, a heterogeneous job with all its components at once (`hetjob`):

1. Is it eligible to run (`eligibility`)?
2. Does it fit now (`timeline`, `reservations`) within its limits (`post_select_limits`)?
3. Can it preempt other jobs (`preemption`)?
4. When will it fit (`backfill`)?

Jobs with the same request share their results within a cycle (`job_shapes`).
"""

from collections.abc import Container, Iterable
from copy import copy
from functools import cached_property
from itertools import product
from typing import NamedTuple

from msgspec.structs import replace

from flurm.core.commands import StartDecision
from flurm.core.jobs import arrays
from flurm.core.jobs.preferences import uses_preferred_features, with_preferred_features
from flurm.core.records.bits import as_mask
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, ArrayTask, Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.reservations.access import reservation_names
from flurm.sched import avoidance, boots, hetjob_placement
from flurm.sched.backfill import BLOCKED_BY_PRIORITY, BackfillState
from flurm.sched.backfill_table import BackfillTable
from flurm.sched.cache.cycle_cache import CycleCache
from flurm.sched.eligibility import EligibilityChecker
from flurm.sched.hetjob import HetJobScheduler
from flurm.sched.job_shapes import JobShape
from flurm.sched.license_choices import choose_licenses
from flurm.sched.limits import LimitContext
from flurm.sched.post_select_limits import AllocationLimitChecker
from flurm.sched.preemption import Preemptor
from flurm.sched.queue import partitions_to_try
from flurm.sched.results import PendingReason
from flurm.sched.timeline import YEAR_S, Timeline

_NO_USABLE_PARTITION = PendingReason(Reason.BAD_CONSTRAINTS)
"""The result of a job's option that is not tried. The reason of any other option takes precedence."""


class NoFit(NamedTuple):
    """The result for a job that is eligible in a partition but lacks free resources."""

    shape: JobShape
    context: LimitContext


AttemptResult = PendingReason | NoFit | None
"""None means that the job has started."""


class JobStarter:
    """The resources, limits and decisions of a scheduling cycle, and the rules by which a job starts."""

    _timeline_class: type[Timeline] = Timeline

    def __init__(self, cache: CycleCache, depth: int, table: BackfillTable) -> None:
        """Begin with the state in `cache`. `depth` and `table` are as for `BackfillState`."""
        cluster, now_s = cache.cluster, cache.now_s
        self.cache, self.cluster, self.now_s, self.depth = cache, cluster, now_s, depth
        self.timeline = self._timeline_class(cluster, now_s, cache.free.copy(), cache.active_jobs)
        self.backfill = BackfillState(cache, self.timeline, depth, table)
        self.starts: list[StartDecision] = []
        self.tried_shapes: list[JobShape] = []
        """The requests of the current job that passed the eligibility check."""
        self.obstacles: list[PendingReason] = []
        """The reasons for which attempts to start the current job failed."""
        self._settings = cluster.scheduling.backfill
        self._eligibility = EligibilityChecker(cluster, self.timeline, self.backfill)
        self._calendar = self._eligibility.calendar
        self._limit_checker = AllocationLimitChecker(cluster, now_s, self._eligibility, self.backfill)
        self._preemptor = Preemptor(cluster, self.timeline)
        self._may_preempt = cluster.scheduling.preemption.by != "none" or bool(self._calendar.borrowable)
        self._array_slots: dict[int, int] = {}
        self._remaining_tasks: dict[int, int] = {}
        """By job ID, the mask of an array record's tasks that its earlier options have not started."""

    @property
    def is_at_start_limit(self) -> bool:
        """Whether the cycle has started sched_max_job_start jobs."""
        return 0 < self._settings.max_job_start <= len(self.starts)

    @cached_property
    def _unbootable_nodes(self) -> int:
        return boots.unbootable_nodes(self.cluster)

    def _start_array_tasks(self, job: Job, array: ArrayTask, partitions: Container[str]) -> PendingReason | None:
        """Start a record's array tasks in ID order, up to the array's limit.

        Return the pending reason of the remaining tasks, or None if all have started.
        """
        allowed = self._remaining_array_slots(array)
        pending_tasks = array.waiting if array.task_id is None else 1 << array.task_id
        pending_tasks, preempting = self._remaining_tasks.get(job.id, pending_tasks), None
        while pending_tasks:
            if allowed <= 0:
                return preempting or PendingReason(Reason.JOB_ARRAY_TASK_LIMIT)
            lowest = pending_tasks & -pending_tasks
            self.backfill.task_count = min(allowed, pending_tasks.bit_count())
            reason = self.try_to_start(job, lowest.bit_length() - 1, partitions)
            if reason is not None and not reason.victim_ids:
                return preempting or reason
            if reason is not None:
                preempting = (
                    replace(preempting, nodes=as_mask(preempting.nodes | reason.nodes)) if preempting else reason
                )
            pending_tasks ^= lowest
            allowed -= 1
            self._array_slots[array.job_id], self._remaining_tasks[job.id] = allowed, pending_tasks
        return preempting

    def _start_hetjob(self, components: list[Job], queued_ids: Container[int]) -> PendingReason | None:
        """Start all components of a heterogeneous job and return None, or return its pending reason."""
        for job in components:
            if job.id not in queued_ids:
                return PendingReason(
                    Reason.RESOURCES, f"Component {arrays.format_squeue_id(job)} is not ready", component_id=job.id
                )
        result = HetJobScheduler(
            self.cluster, self._eligibility, self.backfill, self._limit_checker, self._place_components
        ).find_allocations(components)
        if isinstance(result, PendingReason):
            return result
        for *_, allocation in result:
            self.backfill.require_planned(allocation)
        for job, shape, context, allocation in result:
            self._eligibility.claim(job, shape, context, allocation)
            self._record_start(job, None, shape, allocation)
        return None

    def _place_components(self, shapes: list[JobShape]) -> list[Allocation] | None:
        """Place each component of a heterogeneous job on currently free resources, or return None."""
        free = self.timeline.free_for(max(shape.duration_s for shape in shapes))
        return hetjob_placement.place_components(shapes, [*map(self._open_nodes, shapes)], free, self.now_s)

    def _remaining_array_slots(self, array: ArrayTask) -> int:
        """Return how many more tasks of the array may start in this cycle."""
        if not array.max_running:
            return UNLIMITED
        if array.job_id not in self._array_slots:
            self._array_slots[array.job_id] = array.max_running - arrays.count_running_tasks(self.cluster, array.job_id)
        return self._array_slots[array.job_id]

    def try_to_start(self, job: Job, task_id: int | None, among: Container[str] | None = None) -> PendingReason | None:
        """Start a job in the first of its partitions and reservations in which it fits.

        `among` restricts the partitions. Return None on success, or else the most informative pending reason.
        """
        spec, attempts = job.spec, list[tuple[str, PendingReason | NoFit]]()
        names = spec.partitions if len(spec.partitions) == 1 else partitions_to_try(self.cluster, job)
        preferred, tier = with_preferred_features(job) if len(names) > 1 else None, None
        if among is not None and names and not (names := [name for name in names if name in among]):
            return _NO_USABLE_PARTITION
        for name in names:
            if (partition := self.cluster.partitions.get(name)) is None:
                continue
            if preferred is not None and partition.priority_tier != tier:
                tier = partition.priority_tier
                if self._try_start_in_tier(preferred, task_id, names, tier):
                    return None
            for magnetic in () if spec.reservation else self._calendar.magnetic:
                if self._try_in_partition(job, task_id, partition, magnetic.name, may_wait=False) is None:
                    return None
            for reservation in reservation_names(spec) if spec.reservation else (None,):
                result = self._try_in_partition(job, task_id, partition, reservation)
                if result is None or (isinstance(result, PendingReason) and result.is_start_in_progress):
                    return result
                if isinstance(result, PendingReason):
                    self.obstacles.append(result)
                    if result.reason is Reason.LICENSES and self._settings.reserves_licenses:
                        result = self._reserve_licenses(job, partition, reservation, result)
                attempts.append((name, result))
        # Make backfill reservations only after trying every option, or the job would block itself.
        return self._block_after_attempts(job, attempts)

    def _reserve_licenses(
        self, job: Job, partition: Partition, reservation: str | None, reason: PendingReason
    ) -> PendingReason:
        """Make a backfill reservation for a job that waits for licenses (bf_licenses), and return its reason."""
        result = self._eligibility.check(job.with_(spec=job.spec.with_(licenses=None)), partition, reservation)
        if isinstance(result, PendingReason):
            return reason
        shape, context = result
        closed_at = self._eligibility.closed_to(shape)
        return self.backfill.reserve(job, copy(shape), reason, context.min_reserve_priority, closed_at)

    def _block_after_attempts(self, job: Job, attempts: list[tuple[str, PendingReason | NoFit]]) -> PendingReason:
        """Block the job in each partition where it did not fit, and return the most informative pending reason."""
        best = None
        for name, result in attempts:
            reason = result if isinstance(result, PendingReason) else self._block_job(job, result)
            if best is None or reason.is_more_informative(best):
                is_other = name != job.partition and len(job.spec.partitions) > 1
                best = replace(reason, partition=name) if is_other else reason
        for shape in self.tried_shapes[-len(attempts) :]:
            if shape.avoided and best is not None:
                best = replace(best, avoided=as_mask(best.avoided | shape.avoided))
        return best or PendingReason(Reason.PARTITION_DOWN)

    def _try_start_in_tier(self, job: Job, task_id: int | None, names: Iterable[str], tier: int) -> bool:
        """Try to start a job on free nodes in those of the named partitions that have PriorityTier `tier`.

        Return whether it started.
        """
        in_tier = [item for item in map(self.cluster.partitions.__getitem__, names) if item.priority_tier == tier]
        unnamed = [*(item.name for item in self._calendar.magnetic), None]
        reservations = reservation_names(job.spec) or unnamed
        return any(
            self._try_in_partition(job, task_id, *option, may_wait=False) is None
            for option in product(in_tier, reservations)
        )

    def _block_job(self, job: Job, no_fit: NoFit) -> PendingReason:
        """Hand a job that does not fit to backfill planning and return its pending reason."""
        shape = self._backfill_shape(job.spec, *no_fit)
        closed_at, ignored = self._eligibility.closed_to(shape), self._preemptor.ignorable_suspended_jobs(job, shape)
        return self.backfill.block_job(job, shape, no_fit.context.min_reserve_priority, closed_at, ignored)

    def _try_in_partition(
        self, job: Job, task_id: int | None, partition: Partition, reservation: str | None, *, may_wait: bool = True
    ) -> AttemptResult:
        """Try to start a job in one partition and reservation. None means that it started.

        If `may_wait` is false, the job takes only free resources and neither preempts nor waits.
        """
        choice = choose_licenses([job], lambda jobs: self._eligibility.check(jobs[0], partition, reservation))
        if isinstance(choice, PendingReason):
            return choice
        (job,), (shape, context) = choice
        self.tried_shapes.append(shape)
        return self._shared_reason(job, shape) or self._start_or_preempt(
            job, task_id, shape, context, may_wait=may_wait
        )

    def _shared_reason(self, job: Job, shape: JobShape) -> PendingReason | None:
        """Return the pending reason already found for all jobs with the same request as this one.

        Return None if there is none yet or the job may preempt others.
        """
        if shape.shared_reason is None or (self._may_preempt and self._preemptor.may_preempt(job, shape)):
            return None
        return shape.shared_reason

    def _start_or_preempt(
        self, job: Job, task_id: int | None, shape: JobShape, context: LimitContext, *, may_wait: bool = True
    ) -> AttemptResult:
        """Start an eligible job on free resources or by preemption.

        Return None if it started, `NoFit` if it only lacks resources, or else its pending reason.
        """
        is_behind = (shape.partition.name, shape.reservation) in self.backfill.blocked
        if is_behind and not self.backfill.may_backfill(job, task_id, shape):
            return self.backfill.unavailable_reason(shape) or BLOCKED_BY_PRIORITY
        if self.is_at_start_limit:
            return BLOCKED_BY_PRIORITY
        if shape.shared_reason is None:
            limit_reason = None
            for variant, variant_shape in self._request_variants(job, shape, context):
                if (allocation := self._place_now(variant_shape)) is not None:
                    allocation = self._prefer_planned_resources(variant_shape, allocation)
                    if job.runs:
                        own = self._place_on_own_nodes(job, variant_shape)
                        allocation = own or self._prefer_other_nodes(job, variant_shape, allocation)
                    elif job.spec.inputs and (earlier := avoidance.continued_nodes(self.cluster, job, task_id)):
                        allocation = self._place_now(variant_shape, earlier) or allocation
                    limit_reason = self._start_within_limits(variant, task_id, variant_shape, context, allocation)
                    if limit_reason is None or not job.spec.prefer:
                        return limit_reason
            if limit_reason is not None:
                return limit_reason
        if not may_wait:
            return BLOCKED_BY_PRIORITY
        option = self._preemptor.find_option(job, shape, self._candidate_nodes(shape)) if self._may_preempt else None
        if option is None:
            return self._limit_checker.check_on_idle_nodes(job, shape, context) or NoFit(shape, context)
        if job.spec.time_min_min:
            shape = self._eligibility.shorten_to_limits(job.spec, shape, context, option.allocation)
        if (reason := self._eligibility.check_allocation(job, shape, context, option.allocation)) is not None:
            return self._limit_checker.refine_reason(job, shape, context, reason)
        self.backfill.require_planned(option.allocation)
        self._preemptor.preempt(option, job)
        self._eligibility.claim(job, shape, context, option.allocation)
        if option.terminating_ids:
            start_s, nodes = self._preemptor.vacated_at_s(option), as_mask(option.allocation.node_mask)
            return PendingReason(Reason.RESOURCES, start_s=start_s, nodes=nodes, victim_ids=option.terminating_ids)
        self._record_start(job, task_id, shape, option.allocation)
        return None

    def _request_variants(self, job: Job, shape: JobShape, context: LimitContext) -> Iterable[tuple[Job, JobShape]]:
        """Yield the variants of a job's request to try: the full time limit, then shorter (--time-min).

        Shorter limits end when a reservation begins. For each limit, the --prefer variant comes first.
        """
        spec, preferred = job.spec, with_preferred_features(job)
        if preferred is not None:
            is_shortened = (spec.time_min_min or spec.deadline_s) and shape.duration_s < YEAR_S
            full_minutes = shape.duration_s // 60 if is_shortened else spec.time_limit_min
            yield preferred, self._shape_with_time_limit(preferred.spec, full_minutes, shape, context)
        yield job, shape
        if spec.time_min_min and self.depth:
            starts_s = [item.start_s for item in self.timeline.reservations] + [
                s for s, _ in shape.constraints.next_windows(self.now_s)
            ]
            for minutes in sorted({(item - self.now_s) // 60 for item in starts_s}, reverse=True):
                if spec.time_min_min <= minutes < shape.duration_s // 60:
                    for item in filter(None, (preferred, job)):
                        yield item, self._shape_with_time_limit(item.spec, minutes, shape, context)

    def _shape_with_time_limit(
        self, spec: JobSpec, minutes: int | None, template: JobShape, context: LimitContext
    ) -> JobShape:
        """Return a job's resource needs with another time limit, in `template`'s partition and reservation."""
        spec = spec.with_(time_limit_min=minutes)
        shape = self._eligibility.shape_of(
            spec, template.partition, context, template.reservation, template.demand.max_switches
        )
        return self._eligibility.avoiding(shape, template.avoided)

    def _backfill_shape(self, spec: JobSpec, shape: JobShape, context: LimitContext) -> JobShape:
        """Return the variant of a job's request for which to make a backfill reservation.

        Around advance reservations this uses --time-min, or later jobs would fill the gap before the next one.
        """
        if not (spec.time_min_min and self.depth and shape.constraints.others):
            return shape
        return self._shape_with_time_limit(spec, min(spec.time_min_min, shape.duration_s // 60), shape, context)

    def _open_nodes(self, shape: JobShape) -> int:
        """Return the mask of nodes on which a job with this request may start now without preemption."""
        return self._candidate_nodes(shape) & ~self.timeline.closed_blocks(shape.demand, self.now_s, shape.duration_s)

    def _candidate_nodes(self, shape: JobShape) -> int:
        """Return the mask of nodes on which a job with this request may start now, if need be by preemption."""
        candidates = (
            shape.eligible if self.depth or shape.reservation else shape.eligible & ~self.backfill.blocked_nodes
        )
        if shape.demand.boot_nodes:
            candidates &= ~(shape.demand.boot_nodes & self._unbootable_nodes)
        if shape.excludes_others:
            # The job closes the whole node, so even spare cores would delay a job with a backfill reservation there.
            candidates &= ~self.timeline.nodes_reserved_before(self.now_s + shape.duration_s)
        closed_at = self._eligibility.closed_to(shape)
        return candidates if closed_at is None else candidates & ~closed_at(self.now_s)

    def _place_now(self, shape: JobShape, among: int = -1) -> Allocation | None:
        """Return an allocation that is free now and delays no backfill reservation, or None.

        `among` is the mask of nodes to consider, -1 for all. A failure on all nodes is remembered in `shape`.
        """
        if shape.failed or shape.static_reason is not None:
            return None
        timeline, candidates, allocation = self.timeline, self._open_nodes(shape) & among, None
        if viable := timeline.may_fit_now(shape.demand, candidates, shape.blocking_s):
            free, end_s = timeline.free_for(shape.blocking_s, viable), self.now_s + shape.duration_s
            candidates &= viable | ~timeline.nodes_reserved_before(self.now_s + shape.blocking_s)
            allocation = shape.constraints.place(shape.demand, free, candidates, self.now_s, end_s)
        shape.failed = allocation is None and among == -1
        return allocation

    def _prefer_planned_resources(self, shape: JobShape, allocation: Allocation) -> Allocation:
        """Move the allocation of a job whose planned start has come to the resources planned for it, if they suffice.

        Jobs that were backfilled meanwhile can make other cores or GPUs look best, which later jobs have reserved.
        The job is placed again, because its request or the configuration may have changed since the reservation.
        """
        nodes, later_reservations = self.backfill.planned_placement(allocation)
        if not nodes:
            return allocation
        self.timeline.restore(later_reservations)
        planned = self._place_now(shape, nodes)
        self.timeline.cancel(later_reservations)
        return planned or allocation

    def _place_on_own_nodes(self, job: Job, shape: JobShape) -> Allocation | None:
        """Return a free allocation on the nodes that have a job's directories, or at least its first, or None."""
        if not (previous := avoidance.directory_nodes(self.cluster, job, self.now_s)):
            return None
        if allocation := self._place_now(shape, previous):
            return allocation
        narrowed = avoidance.with_first_node(self.cluster, job, shape, self.backfill.idle, self.now_s)
        return None if narrowed is shape else self._place_now(narrowed)

    def _prefer_other_nodes(self, job: Job, shape: JobShape, allocation: Allocation) -> Allocation:
        """Move a retry's allocation off the nodes on which the job has failed, if enough others are free."""
        failed = avoidance.nodes_of_runs(self.cluster, avoidance.failed_runs(job)) & ~shape.demand.required
        return (self._place_now(shape, ~failed) if allocation.node_mask & failed else None) or allocation

    def _start_within_limits(
        self, job: Job, task_id: int | None, shape: JobShape, context: LimitContext, allocation: Allocation
    ) -> PendingReason | None:
        """Start a job on this allocation or another within its limits. Return the pending reason, or None."""
        result = self._limit_checker.fit_within_limits(job, shape, context, allocation, self._place_now)
        if isinstance(result, PendingReason):
            return result
        shape, allocation = result
        self.backfill.require_planned(allocation)
        self._eligibility.claim(job, shape, context, allocation)
        self._record_start(job, task_id, shape, allocation)
        return None

    def _record_start(self, job: Job, task_id: int | None, shape: JobShape, allocation: Allocation) -> None:
        """Add a job start to the plan."""
        name, reservation = shape.partition.name, shape.reservation
        scheduled_by = "Backfill" if (name, reservation) in self.backfill.blocked else "Main"
        self.backfill.table.backfilled_jobs += scheduled_by == "Backfill"
        minutes = shape.duration_s // 60 if job.spec.time_min_min and shape.duration_s < YEAR_S else None
        chosen_licenses = job.spec.licenses if job.spec.license_choice else None
        owned, is_preferred = shape.apply_owner(allocation), uses_preferred_features(job.spec)
        self.starts.append(
            StartDecision(
                job.id,
                owned,
                name,
                task_id,
                scheduled_by,
                job.revision,
                reservation,
                minutes,
                chosen_licenses,
                is_preferred,
                job.spec.qos if job.spec.qos_choices else None,
            )
        )
        if shape.demand.boot_nodes:
            self.starts[-1] = boots.with_boots(self.cluster, self.starts[-1], job.spec, shape.demand)
