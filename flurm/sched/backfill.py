"""Backfill planning for jobs that do not fit now.

Each (partition, reservation) pair forms a queue. Its first blocked job always gets a backfill reservation, which later
jobs must not delay. Further jobs get one in rank order, until `depth` jobs of the queue or `MAX_RESERVED_JOBS` in all
have one. The reservations are kept in a `BackfillTable`, and `reservation_search` finds their times and nodes.
"""

import dataclasses
import enum
from bisect import bisect_left, bisect_right
from collections.abc import Container, Hashable, Iterable
from functools import reduce
from operator import or_

import msgspec

from flurm.core.policy.priority import priority_in
from flurm.core.records.bits import as_mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NODES_UNAVAILABLE, Reason
from flurm.core.records.jobs import Allocation, Job, JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import Resources
from flurm.core.select import licenses
from flurm.sched import hetjob_placement, job_shapes
from flurm.sched.backfill_table import HOLDERS, UNPLANNED, BackfillTable, Claim, Queue
from flurm.sched.cache.cycle_cache import CycleCache
from flurm.sched.cache.queue_entries import RANK, QueueEntry
from flurm.sched.job_shapes import JobShape
from flurm.sched.license_timeline import LicenseTimeline, LicenseUse
from flurm.sched.reservation_search import ReservationSearch, reserve_hetjob
from flurm.sched.reservations import ReservationConstraints
from flurm.sched.results import PendingReason
from flurm.sched.timeline import BackfillReservation, ClosedAt, Timeline

BLOCKED_BY_PRIORITY = PendingReason(Reason.PRIORITY, blocks=True)
MAX_RESERVED_JOBS = 500
"""The number of jobs that get a reservation unless bf_max_job_test is set. It is Slurm's default for that option."""
SEARCHES_PER_RESERVED_JOB = 3
"""Bounds the additional searches for further partitions and array tasks, and those that find no start in the window."""
DEFAULT_WINDOW_S = 24 * 3600
"""Slurm's default bf_window. It does not apply to the first blocked job of a queue."""
RESERVED_JOBS, _SEARCHES = "reserved jobs", "searches"


def backfill_depth(cluster: Cluster, default: int = UNLIMITED) -> int:
    """Return how many blocked jobs of a partition may get a reservation. It is 0 with bf_interval=-1."""
    settings = cluster.scheduling.backfill
    return 0 if settings.interval_s < 0 else settings.depth or default


class Effort(enum.Enum):
    """How much an evaluation plans for a job that is entitled to a reservation and is not the first of its queue."""

    KEEP = enum.auto()
    """Keep its reservation. If it has none, make it only once a later job wants the same nodes."""
    COMPLETE = enum.auto()
    """Keep its reservation, or make one if it has none."""
    REPLAN = enum.auto()
    """Search for its earliest start."""


class UnplannedJobsAheadError(Exception):
    """A job fits now, but jobs ahead of it must get their backfill reservations before it may start."""


class BackfillState:
    """The blocked queues and backfill reservations that apply at the current rank of a scheduling cycle."""

    def __init__(self, cache: CycleCache, timeline: Timeline, depth: int, table: BackfillTable) -> None:
        """Start at the head of the queue. The claims in `table` take effect as the cycle passes their entries.

        `depth` is the number of blocked jobs per queue that get a backfill reservation. 0 disables backfill.
        """
        cluster, self.idle = cache.cluster, cache.idle
        self._timeline, self._depth, self.table = timeline, depth, table
        self._settings = settings = cluster.scheduling.backfill
        self._max_jobs = settings.max_job_test or max(MAX_RESERVED_JOBS, depth if depth < UNLIMITED else 0)
        self._test_limits = (
            settings.max_job_test, settings.max_job_part, settings.max_job_user, settings.max_job_user_part,
            settings.max_job_assoc,
        )  # fmt: skip
        self.licenses = LicenseTimeline(cluster, timeline)
        self.blocked: set[Queue] = set()
        self._blocked_nodes: dict[int, int] = {}
        """The node masks of the blocked queues, by the ID of the first blocked job."""
        self._unavailable_cache: dict[int, PendingReason] = {}
        self._passed: QueueEntry | None = None
        """The last entry whose claim is in effect."""
        self._reset(None, Effort.REPLAN, Claim())

    def _reset(self, entry: QueueEntry | None, effort: Effort, previous: Claim) -> None:
        """Set the state that belongs to the evaluation of one entry."""
        self._entry, self._effort, self._previous = entry, effort, previous
        self._own_claims: list[Claim] = []
        self._tested: set[tuple[int, int | None, str]] = set()
        self.claim = Claim(previous.generation)
        self.task_count = 1
        """The number of array tasks that the entry could start."""
        self.is_individual = False
        """Whether an equivalent job behind the entry could get a different result."""

    def advance_to(self, entry: QueueEntry) -> None:
        """Put into effect the claims that earlier cycles made for the entries ahead of this one."""
        holders, claims = self.table.entries_in(HOLDERS), self.table.claims
        first = bisect_right(holders, self._passed.key, key=RANK) if self._passed else 0
        reservations: list[BackfillReservation] = []
        for self._passed in holders[first : bisect_left(holders, entry.key, first, key=RANK)]:
            claim = claims[self._passed]
            reservations += claim.reservations
            if claim.licenses:
                self.licenses.reserved += claim.licenses
            if claim.blocked_queues:
                self._mark_blocked(self._passed.job, claim.blocked_queues, claim.blocked_nodes)
        if reservations:
            self._timeline.restore(reservations)

    def begin(self, entry: QueueEntry, effort: Effort, own_entries: Iterable[QueueEntry]) -> None:
        """Begin to evaluate an entry. The reservations of the same job's `own_entries` do not restrict it."""
        self.advance_to(entry)
        self._reset(entry, effort, self.table.remove(entry) or Claim())
        self._passed = entry
        for other in own_entries:
            if (claim := self.table.claims.get(other)) is not None and other.key < entry.key:
                self._own_claims.append(claim)
                self._timeline.cancel(claim.reservations)
                for use in claim.licenses:
                    self.licenses.reserved.remove(use)

    def finish(self) -> None:
        """End the evaluation of an entry, and store its claim."""
        assert self._entry is not None
        for claim in self._own_claims:
            self._timeline.restore(claim.reservations)
            self.licenses.reserved += claim.licenses
        if self.claim.reservations or self.claim.blocked_queues:
            self.claim.counters += (HOLDERS,)
        self._entry.lacks_reservation = bool(self.claim.unplanned_nodes)
        if self.claim.counters:
            self.table.add(self._entry, self.claim)

    def require_planned(self, allocation: Allocation) -> None:
        """Raise `UnplannedJobsAheadError` if a missing reservation of an earlier job could need these nodes."""
        if unplanned := self.table.entries_in(UNPLANNED):
            assert self._entry is not None
            ahead, nodes = (
                unplanned[: self.table.count_ahead(UNPLANNED, self._entry)],
                self._timeline.blocks.footprint(allocation),
            )
            if any(self.table.claims[entry].unplanned_nodes & nodes for entry in ahead):
                raise UnplannedJobsAheadError

    def planned_placement(self, allocation: Allocation) -> tuple[int, list[BackfillReservation]]:
        """Return the mask of the nodes reserved for the current job, and the reservations of later jobs there.

        Both are empty unless the job's planned start has come and `allocation` differs from the reserved one.
        """
        entry, due = self._entry, [each for each in self._previous.reservations if each.start_s <= self._timeline.now_s]
        if entry is None or not due or any(each.allocation.shares == allocation.shares for each in due):
            return 0, []
        nodes = reduce(or_, (each.nodes for each in due))
        later = (other for other in self.table.reserved_on(nodes) if other.key > entry.key)
        reservations = (each for other in later for each in self.table.claims[other].reservations)
        return nodes, [each for each in reservations if each.job_id != entry.job.id]

    @property
    def blocked_nodes(self) -> int:
        """The mask of the nodes of all queues that other jobs block."""
        own_id = self._entry.job.id if self._entry else None
        return reduce(or_, (nodes for job_id, nodes in self._blocked_nodes.items() if job_id != own_id), 0)

    def _mark_blocked(self, job: Job, queues: Iterable[Queue], nodes: int) -> None:
        """Make later jobs of these queues subject to the backfill rules."""
        self.blocked.update(queues)
        self._blocked_nodes[job.id] = self._blocked_nodes.get(job.id, 0) | nodes

    def _block_queues(self, job: Job, queues: tuple[Queue, ...], nodes: int) -> None:
        """Record that the current entry is the first blocked job of these queues."""
        self._mark_blocked(job, queues, nodes)
        self.claim.blocked_queues += queues
        self.claim.blocked_nodes |= nodes
        self.is_individual = True

    def _count(self, counter: Hashable) -> int:
        """Return a counter's value for the current entry and those ahead of it."""
        ahead = self.table.count_ahead(counter, self._entry) if self._entry else 0
        return ahead + self.claim.counters.count(counter)

    def may_backfill(self, job: Job, task_id: int | None, shape: JobShape) -> bool:
        """Return whether a job behind a blocked one may be tested for backfill, and count the test.

        If no further job may be tested, also store in `shape` the pending reason for all later jobs with the same
        request.
        """
        if not self._depth or 0 < self._settings.max_backfill_starts <= self.table.backfilled_jobs:
            shape.shared_reason = shape.shared_reason or self.unavailable_reason(shape) or BLOCKED_BY_PRIORITY
            return False
        # A job counts once per partition, whatever its reservations and preferences.
        if not any(self._test_limits) or (attempt := (job.id, task_id, shape.partition.name)) in self._tested:
            return True
        limits = self._test_counters(job.spec, shape.partition.name)
        if any(self._count(counter) >= limit for counter, limit in limits.items()):
            return False
        self._tested.add(attempt)
        self.claim.counters += tuple(limits)
        return True

    def _test_counters(self, spec: JobSpec, partition: str) -> dict[Hashable, int]:
        """Return the counters and values of the configured bf_max_job_* limits that apply to a job."""
        uid = spec.user_id
        counters = (
            "tests",
            ("part", partition),
            ("user", uid),
            ("user_part", uid, partition),
            ("assoc", uid, spec.account),
        )
        return {counter: limit for counter, limit in zip(counters, self._test_limits, strict=True) if limit}

    def block_job(
        self, job: Job, shape: JobShape, min_priority: int, closed_at: ClosedAt | None, ignored: Container[int] = ()
    ) -> PendingReason:
        """Record a job that does not fit, reserve resources if it qualifies, and return its pending reason.

        `min_priority` is the priority needed for a backfill reservation. `closed_at` maps a time to the nodes that
        other users or MCS labels keep from the job. `ignored` holds the IDs of suspended jobs that it need not wait
        for.
        """
        name, reason = shape.partition.name, self.unavailable_reason(shape)
        queue = name, shape.reservation
        if reason is not None and reason.reservation is None:
            if queue in self.blocked or shape.demand.required or self._count(("short of nodes", name)):
                if not (any(self._test_limits) or self._settings.max_job_start):  # Otherwise each job must be counted.
                    shape.shared_reason = reason
                return reason
            self.claim.counters += (("short of nodes", name),)
            self.is_individual = True
            return PendingReason(Reason.RESOURCES, NODES_UNAVAILABLE, missing_nodes=reason.missing_nodes)
        if reason is None and queue not in self.blocked:
            reason = PendingReason(
                Reason.RESOURCES, None if shape.reservation else self._contention_text(shape), blocks=True
            )
            self._block_queues(job, (queue,), shape.eligible if shape.reservation else shape.partition.node_mask)
            self.claim.counters += tuple(self._test_counters(job.spec, name))
        return self.reserve(job, shape, reason or BLOCKED_BY_PRIORITY, min_priority, closed_at, ignored)

    def reserve(
        self,
        job: Job,
        shape: JobShape,
        reason: PendingReason,
        min_priority: int,
        closed_at: ClosedAt | None,
        ignored: Container[int] = (),
    ) -> PendingReason:
        """Reserve a job's earliest start if it qualifies, and return `reason` with the planned time and nodes.

        The other arguments are as for `block_job`.
        """
        queue, claim, settings = (shape.partition.name, shape.reservation), self.claim, self._settings
        # A job that waits for an advance reservation to end must not use up the depth of those that can run before.
        counter = queue, reason.reservation
        if not self._has_quota(counter):
            shape.shared_reason = shape.unavailable or BLOCKED_BY_PRIORITY
            return reason
        is_counted = any(each.reservations for each in (claim, *self._own_claims))
        if settings.one_reservation_per_job and is_counted:
            self.is_individual = True
            return reason
        if not self._qualifies_for_reservation(job, shape, min_priority):
            self.is_individual |= settings.min_age_reserve_s > 0
            return reason
        needed = licenses.requested(licenses.alternatives(job.spec.licenses)[0] if settings.reserves_licenses else None)
        search = ReservationSearch(
            self._timeline, self.licenses, job.id, shape, needed, closed_at, ignored, settings.prefers_busy_nodes
        )
        if (first := self._reserve_tasks(search, queue, counter)) is None:
            return reason
        claim.counters += () if is_counted else (RESERVED_JOBS,)
        self.is_individual = True
        return msgspec.structs.replace(reason, start_s=first.start_s, nodes=as_mask(first.nodes))

    def _has_quota(self, counter: Hashable) -> bool:
        """Return whether one more job of the queue with this counter may get a reservation."""
        if (count := self._count(counter)) >= self._depth:
            return False
        return not count or (
            self._count(RESERVED_JOBS) + self._count(UNPLANNED) < self._max_jobs
            and self._count(_SEARCHES) < SEARCHES_PER_RESERVED_JOB * self._max_jobs
        )

    def _reserve_tasks(self, search: ReservationSearch, queue: Queue, counter: Hashable) -> BackfillReservation | None:
        """Keep or make the reservations of a job or of an array's next tasks. Return the first, if any."""
        claim, generation, first = self.claim, self.table.generation, None
        previous = [reservation for searched, reservation in self._previous.searches if searched == queue]
        for number in range(max(1, min(self.task_count, self._settings.max_array_reservations))):
            if number and not self._has_quota(counter):
                break
            is_head, is_known = not self._count(counter), number < len(previous)
            reservation = previous[number] if is_known else None
            claim.counters += (counter, _SEARCHES)
            # Early job ends can move the first job forward, and later jobs would take the nodes before the next sweep.
            is_outdated = is_head and (reservation is None or self._previous.generation != generation)
            if is_known and self._effort is not Effort.REPLAN and not is_outdated:
                self._timeline.restore([reservation] if reservation else [])
            elif self._effort is Effort.KEEP and not is_head and not search.needed_licenses.counts:
                claim.counters += () if claim.unplanned_nodes else (UNPLANNED,)
                claim.unplanned_nodes |= search.shape.eligible
                break
            else:
                reservation, claim.generation = search.reserve(self._latest_start_s(is_head), reservation), generation
            claim.searches += ((queue, reservation),)
            if reservation is None:
                break
            self._hold(reservation, search.needed_licenses)
            first = first or reservation
        return first

    def _hold(self, reservation: BackfillReservation, needed_licenses: Resources) -> None:
        """Add a reservation to the current claim, with licenses for the same time."""
        self.claim.reservations += (reservation,)
        if needed_licenses.counts:
            self.licenses.reserved.append(use := LicenseUse(reservation.start_s, reservation.end_s, needed_licenses))
            self.claim.licenses += (use,)

    def _latest_start_s(self, is_head: bool) -> int | None:
        """Return the end of the planning window for the first blocked job of a queue or a later one, if any."""
        window_s = self._settings.window_s or (0 if is_head else DEFAULT_WINDOW_S)
        return self._timeline.now_s + window_s if window_s else None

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
        if hetjob_placement.place_components(unconstrained, eligible, self.idle.free, self._timeline.now_s) is None:
            return PendingReason(Reason.RESOURCES, "The available nodes cannot run all components of the job at once")
        queues = {(shape.partition.name, shape.reservation) for shape in het_shapes}
        if reason is None:
            reason = BLOCKED_BY_PRIORITY if queues <= self.blocked else PendingReason(Reason.RESOURCES, blocks=True)
            self._block_queues(components[0], tuple(queues), reduce(or_, eligible))
        counters = [(queue, reason.reservation) for queue in queues]
        if not any(map(self._has_quota, counters)):
            return reason
        latest_s = self._latest_start_s(is_head=not all(map(self._count, counters)))
        self.claim.counters += (*counters, _SEARCHES, RESERVED_JOBS)
        reservations = reserve_hetjob(self._timeline, components[0].id, het_shapes, closed, latest_s)
        for reservation, job in zip(reservations, components, strict=False):
            self._hold(reservation, licenses.requested(job.spec.licenses if self._settings.reserves_licenses else None))
        return msgspec.structs.replace(reason, start_s=reservations[0].start_s) if reservations else reason

    def unavailable_reason(self, shape: JobShape) -> PendingReason | None:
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
            if (reason := self.unavailable_reason(shape)) is not None:
                return msgspec.structs.replace(reason, component_id=component.id)
        return None

    def _qualifies_for_reservation(self, job: Job, shape: JobShape, min_priority: int) -> bool:
        """Return whether a job meets the priority or age threshold for a backfill reservation."""
        min_age_s = self._settings.min_age_reserve_s
        is_old = 0 < min_age_s <= self._timeline.now_s - job.eligible_s and min_priority < UNLIMITED
        return is_old or (
            priority_in(job, shape.partition.name, job.spec.qos) >= min_priority if min_priority else not min_age_s
        )

    def _contention_text(self, shape: JobShape) -> str | None:
        """Return the reason text if a job needs the nodes of blocked jobs in other partitions, else None."""
        if not self.blocked_nodes & shape.eligible:
            return None
        return None if self.idle.fits(shape.demand, shape.eligible & ~self.blocked_nodes) else NODES_UNAVAILABLE
