"""The search for the time and the nodes of a blocked job's backfill reservation."""

from collections.abc import Container
from functools import reduce
from operator import or_
from typing import NamedTuple

from flurm.core.records.jobs import Allocation
from flurm.core.records.resources import Resources
from flurm.core.select.placement import FreeResources
from flurm.sched import hetjob_placement
from flurm.sched.job_shapes import JobShape
from flurm.sched.license_timeline import LicenseTimeline
from flurm.sched.timeline import BackfillReservation, ClosedAt, Timeline

MAX_LICENSE_ROUNDS = 20
"""How often a search alternates between licenses and nodes to find a time at which both are free."""


class ReservationSearch(NamedTuple):
    """The inputs of the search for one job in one partition."""

    timeline: Timeline
    licenses: LicenseTimeline
    job_id: int
    shape: JobShape
    needed_licenses: Resources
    closed_at: ClosedAt | None
    """Maps a time to the nodes that other users or MCS labels keep from the job."""
    ignored: Container[int]
    """The IDs of the suspended jobs that the job need not wait for."""
    prefer_busy: bool

    def reserve(self, latest_s: int | None, previous: BackfillReservation | None) -> BackfillReservation | None:
        """Add a reservation for the earliest start up to `latest_s` to the timeline, and return it or None.

        The job's `previous` reservation stays if it is still valid and no earlier start exists. Moving it to other
        nodes would displace later jobs and rewrite their records for no gain.
        """
        kept = previous if previous is not None and self._is_valid(previous, latest_s) else None
        start = self._earliest_start(latest_s if kept is None else kept.start_s - 1)
        if start is None or self.shape.constraints.has_ended(start[0]):
            self.timeline.restore([kept] if kept else [])
            return kept
        return _reserve(self.timeline, self.job_id, self.shape, *start[:2])

    def _is_valid(self, reservation: BackfillReservation, latest_s: int | None) -> bool:
        """Return whether the job could certainly start as a reservation says."""
        shape, start_s, end_s = self.shape, reservation.start_s, reservation.end_s
        return (
            not (self.closed_at or self.needed_licenses.counts or shape.reservation)
            and self.timeline.now_s < start_s <= (latest_s or start_s)
            and end_s - start_s == shape.duration_s
            and not reservation.nodes & ~shape.eligible
            and not any(other.nodes & reservation.nodes for other in shape.constraints.overlapping(start_s, end_s))
            and self.timeline.is_available(reservation, self.ignored)
        )

    def _earliest_start(self, latest_s: int | None) -> tuple[int, Allocation, FreeResources] | None:
        """Return (time, allocation, resources free then) for the first fit of nodes and licenses, or None."""
        shape, start, start_s = self.shape, None, self.timeline.now_s
        closed_at = self._closed_or_reserved_at if shape.excludes_others else self.closed_at
        for _ in range(MAX_LICENSE_ROUNDS):
            licenses_s = self.licenses.earliest_start_s(self.needed_licenses, start_s, shape.duration_s)
            if licenses_s is None:
                break
            if start is not None and licenses_s == start_s:
                return start
            start = self.timeline.earliest_start(
                shape.demand, shape.eligible, shape.duration_s, closed_at, shape.constraints, self.ignored,
                not_before_s=licenses_s, not_after_s=latest_s, prefer_busy=self.prefer_busy,
            )  # fmt: skip
            if start is None:
                break
            start_s = start[0]
        return None

    def _closed_or_reserved_at(self, time_s: int) -> int:
        """Return the mask of the nodes that are closed at a time, or reserved during a run from that time."""
        end_s = time_s + self.shape.duration_s
        reserved = (each.nodes for each in self.timeline.reservations if each.start_s < end_s and time_s < each.end_s)
        return reduce(or_, reserved, self.closed_at(time_s) if self.closed_at else 0)


def reserve_hetjob(
    timeline: Timeline, job_id: int, shapes: list[JobShape], closed: list[ClosedAt | None], latest_s: int | None
) -> list[BackfillReservation]:
    """Reserve a common start up to `latest_s` for all components of a heterogeneous job, if there is one.

    For each component, `closed` maps a time to the nodes that it may not use.
    """
    widest, longest_s = max(shapes, key=lambda shape: shape.demand.cpus), max(shape.duration_s for shape in shapes)
    for at_s, window in timeline.candidate_starts(
        widest.demand,
        widest.eligible,
        longest_s,
        constraints=widest.constraints,
        other_nodes=reduce(or_, (shape.eligible for shape in shapes)),
    ):
        if at_s > (latest_s or at_s) or any(shape.constraints.has_ended(at_s) for shape in shapes):
            break
        available = [
            shape.eligible
            & ~(closed_at(at_s) if closed_at else 0)
            & ~timeline.closed_blocks(shape.demand, at_s, shape.duration_s)
            for shape, closed_at in zip(shapes, closed, strict=True)
        ]
        if allocations := hetjob_placement.place_components(shapes, available, window, at_s):
            return [
                _reserve(timeline, job_id, shape, at_s, each) for shape, each in zip(shapes, allocations, strict=True)
            ]
    return []


def _reserve(
    timeline: Timeline, job_id: int, shape: JobShape, start_s: int, allocation: Allocation
) -> BackfillReservation:
    """Reserve an allocation, widened to all cores of its nodes if it is user- or MCS-exclusive."""
    if shape.excludes_others:
        cores = timeline.free.layout.all_cores
        allocation = allocation.with_(shares=tuple(share.with_(cores=cores[share.node]) for share in allocation.shares))
    return timeline.reserve(job_id, start_s, shape.duration_s, allocation)
