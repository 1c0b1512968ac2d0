"""Backfill planning for jobs that do not fit now.

Each (partition, reservation) pair forms a queue. Its first blocked jobs get backfill reservations, which later jobs
must not delay.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Container
from functools import cached_property, reduce
from operator import or_

import msgspec

from flurm.core.records.bits import as_mask
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.scheduling import BackfillSettings
from flurm.core.select.placement import NODES_UNAVAILABLE, FreeResources, fits_when_idle
from flurm.sched import hetjob_placement, job_shapes
from flurm.sched.job_shapes import JobShape
from flurm.sched.reservations import ReservationConstraints
from flurm.sched.results import PendingReason
from flurm.sched.timeline import ClosedAt, Timeline

BLOCKED_BY_PRIORITY = PendingReason(Reason.PRIORITY, blocks=True)


class BackfillState:
    """The blocked jobs and backfill reservations of one scheduling cycle."""

    def __init__(self, timeline: Timeline, depth: int, settings: BackfillSettings) -> None:
        """Start a scheduling cycle with no blocked jobs; backfill reservations go into `timeline`.

        `depth` is the number of blocked jobs per (partition, reservation) pair that get a backfill reservation. 0
        disables backfill.
        """
        self._timeline, self._depth, self._settings = timeline, depth, settings
        self.blocked: set[tuple[str, str | None]] = set()
        self.blocked_nodes = 0
        self._reserved: Counter[object] = Counter()
        self._tested: Counter[object] = Counter()
        self._short_of_nodes: set[str] = set()
        self._unavailable_cache: dict[int, PendingReason] = {}
        self._has_test_limits = bool(settings.max_job_test or settings.max_job_part or settings.max_job_user)

    @cached_property
    def idle(self) -> FreeResources:
        """The resources of all usable nodes as if no job were running."""
        return FreeResources.all_idle(self._timeline.free.layout, self._timeline.free.usable)

    def may_backfill(self, job: Job, task_id: int | None, shape: JobShape) -> bool:
        """Return whether a job behind a blocked one may be tested for backfill, and count the test.

        If no further job may be tested, also store in `shape` the pending reason for all later jobs with the same
        request.
        """
        settings = self._settings
        if self._depth and not self._has_test_limits:
            return True
        # A job counts once per partition, whatever its reservations and preferences.
        if (attempt := (job.id, task_id, shape.partition.name)) in self._tested:
            return True
        shared_limits = (None, settings.max_job_test), (shape.partition.name, settings.max_job_part)
        if not self._depth or any(0 < count <= self._tested[key] for key, count in shared_limits):
            shape.shared_reason = shape.shared_reason or shape.unavailable or BLOCKED_BY_PRIORITY
            return False
        if 0 < settings.max_job_user <= self._tested[job.spec.user_id]:
            return False
        self._tested.update((None, shape.partition.name, job.spec.user_id, attempt))
        return True

    def block_job(
        self, job: Job, shape: JobShape, min_priority: int, closed_at: ClosedAt | None, ignored: Container[int] = ()
    ) -> PendingReason:
        """Record a job that does not fit, reserve resources if it qualifies, and return its pending reason.

        `min_priority` is the priority needed for a backfill reservation. `closed_at` maps a time to the nodes that
        other users or MCS labels keep from the job. `ignored` holds the IDs of suspended jobs that it need not wait
        for.
        """
        name, reason = shape.partition.name, self._unavailable_reason(shape)
        queue = name, shape.reservation
        if reason is not None and reason.reservation is None:
            if queue in self.blocked or shape.demand.required or name in self._short_of_nodes:
                if not (self._has_test_limits or self._settings.max_job_start):  # Otherwise each job must be counted.
                    shape.shared_reason = reason
                return reason
            self._short_of_nodes.add(name)
            return PendingReason(Reason.RESOURCES, NODES_UNAVAILABLE, missing_nodes=reason.missing_nodes)
        if reason is None and queue not in self.blocked:
            reason = PendingReason(
                Reason.RESOURCES, None if shape.reservation else self._contention_text(shape), blocks=True
            )
            self.blocked.add(queue)
            self._tested.update((None, name, job.spec.user_id))
            self.blocked_nodes |= shape.eligible if shape.reservation else shape.partition.node_mask
        reason = reason or BLOCKED_BY_PRIORITY
        if self._reserved[queue, reason.reservation] >= self._depth:
            shape.shared_reason = shape.unavailable or BLOCKED_BY_PRIORITY
            return reason
        return (
            self._reserve(job, shape, reason, closed_at, ignored)
            if self._qualifies_for_reservation(job, min_priority)
            else reason
        )

    def block_hetjob(
        self, components: list[Job], het_shapes: list[JobShape], closed: list[ClosedAt | None]
    ) -> PendingReason:
        """Reserve a common start for a heterogeneous job that does not fit, and return its pending reason.

        The job blocks later jobs in each component's partition and reservation, unless a component needs nodes that are
        out of service or reserved. For each component, `closed` maps a time to the nodes that other users or MCS labels
        keep from it.
        """
        eligible, reason = (
            [shape.eligible for shape in het_shapes],
            self._unavailable_component_reason(components, het_shapes),
        )
        if reason is not None and reason.reservation is None:
            return reason
        unconstrained = [
            dataclasses.replace(shape, constraints=ReservationConstraints(shape.constraints.own))
            for shape in het_shapes
        ]
        if hetjob_placement.place_components(unconstrained, eligible, self.idle, self._timeline.now_s) is None:
            return PendingReason(Reason.RESOURCES, "The available nodes cannot run all components of the job at once")
        queues = {(shape.partition.name, shape.reservation) for shape in het_shapes}
        if reason is None:
            reason = BLOCKED_BY_PRIORITY if queues <= self.blocked else PendingReason(Reason.RESOURCES, blocks=True)
            self.blocked |= queues
            self.blocked_nodes |= reduce(or_, eligible)
        if all(self._reserved[queue, reason.reservation] >= self._depth for queue in queues):
            return reason
        self._reserved.update((queue, reason.reservation) for queue in queues)
        return msgspec.structs.replace(reason, start_s=self._reserve_hetjob(components[0], het_shapes, closed))

    def _reserve_hetjob(self, job: Job, het_shapes: list[JobShape], closed: list[ClosedAt | None]) -> int:
        """Make backfill reservations for all components of a heterogeneous job at a common start time.

        Return that time, or 0 if none exists. For each component, `closed` maps a time to the nodes that it may not
        use.
        """
        timeline = self._timeline
        widest, longest_s = max(het_shapes, key=lambda e: e.demand.cpus), max(s.duration_s for s in het_shapes)
        for at_s, _, free_at_start, window in timeline.candidate_starts(
            widest.demand, widest.eligible, longest_s, constraints=widest.constraints
        ):
            if any(shape.constraints.has_ended(at_s) for shape in het_shapes):
                break
            available = [
                shape.eligible & ~(closed_at(at_s) if closed_at else 0)
                for shape, closed_at in zip(het_shapes, closed, strict=True)
            ]
            if allocations := hetjob_placement.place_components(het_shapes, available, window, at_s):
                for shape, allocation in zip(het_shapes, allocations, strict=True):
                    timeline.reserve(
                        job.id,
                        at_s,
                        shape.duration_s,
                        _allocation_to_reserve(shape, allocation, free_at_start),
                        free_at_start,
                    )
                    free_at_start.take(allocation)
                return at_s
        return 0

    def _unavailable_reason(self, shape: JobShape) -> PendingReason | None:
        """Return the cached pending reason if a request needs out-of-service or reserved nodes, or None."""
        if not shape.availability_checked:
            shape.availability_checked = True
            shape.unavailable = job_shapes.unavailable_nodes_reason(
                shape, self.idle, self._timeline.now_s, self._unavailable_cache
            )
        return shape.unavailable

    def _unavailable_component_reason(self, components: list[Job], het_shapes: list[JobShape]) -> PendingReason | None:
        """Return the reason of the first component that needs out-of-service or reserved nodes, or None."""
        for component, shape in zip(components, het_shapes, strict=True):
            if (reason := self._unavailable_reason(shape)) is not None:
                return msgspec.structs.replace(reason, component_id=component.id)
        return None

    def _qualifies_for_reservation(self, job: Job, min_priority: int) -> bool:
        """Return whether a job meets the priority or age threshold for a backfill reservation."""
        min_age_s = self._settings.min_age_reserve_s
        is_old = 0 < min_age_s <= self._timeline.now_s - job.eligible_s and min_priority < UNLIMITED
        return is_old or (job.priority >= min_priority if min_priority else not min_age_s)

    def _reserve(
        self, job: Job, shape: JobShape, reason: PendingReason, closed_at: ClosedAt | None, ignored: Container[int]
    ) -> PendingReason:
        """Reserve a job's earliest start, if any, and return `reason` with the planned time and nodes.

        `closed_at` maps a time to the nodes that the job may not use. `ignored` holds the IDs of suspended jobs that it
        need not wait for.
        """
        timeline, window_s = self._timeline, self._settings.window_s
        self._reserved[(shape.partition.name, shape.reservation), reason.reservation] += 1
        start = timeline.earliest_start(
            shape.demand, shape.eligible, shape.duration_s, closed_at, shape.constraints, ignored
        )
        if (
            start is None
            or (window_s and start[0] > timeline.now_s + window_s)
            or shape.constraints.has_ended(start[0])
        ):
            return reason
        start_s, allocation, free_at_start = start
        timeline.reserve(
            job.id, start_s, shape.duration_s, _allocation_to_reserve(shape, allocation, free_at_start), free_at_start
        )
        return msgspec.structs.replace(reason, start_s=start_s, nodes=as_mask(allocation.node_mask))

    def _contention_text(self, shape: JobShape) -> str | None:
        """Return the reason text if a job needs the nodes of blocked jobs in other partitions, else None."""
        if not self.blocked_nodes & shape.eligible:
            return None
        others = shape.eligible & self.idle.usable & ~self.blocked_nodes
        return None if fits_when_idle(shape.demand, self.idle.layout, others) else NODES_UNAVAILABLE


def _allocation_to_reserve(shape: JobShape, allocation: Allocation, free: FreeResources) -> Allocation:
    """Return the allocation, widened to all cores of its nodes if it is user- or MCS-exclusive."""
    if not shape.is_user_exclusive and shape.mcs_label is None:
        return allocation
    cores = free.layout.all_cores
    return allocation.with_(shares=tuple(e.with_(cores=cores[e.node]) for e in allocation.shares))
