"""Free resources over time: those free now, those that jobs will release, and backfill reservations.

Only job ends free resources (`expected_ends`). Apart from backfill reservations, the earliest time at which a demand
fits can therefore be found by bisection. A job whose run overlaps a backfill reservation may not use its cores.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable, Container, Iterable, Iterator
from functools import reduce
from operator import or_
from typing import NamedTuple

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.records.record import UNLIMITED
from flurm.core.select.core_bitmap import FreeCoreBitmap, core_bitmap_of
from flurm.core.select.gres_select import has_all
from flurm.core.select.placement import Demand, FreeResources, fits
from flurm.sched.expected_ends import ReleaseSchedule, is_waiting_to_resume
from flurm.sched.reservations import UNCONSTRAINED, ReservationConstraints

YEAR_S = 365 * 24 * 3600
"""The assumed duration of a job without a time limit."""

MAX_PROBES = 100
"""This many start times are tried consecutively. Up to as many more are sampled from the rest."""


ClosedAt = Callable[[int], int]


def has_unlimited_time(job: Job) -> bool:
    """Return whether a started job has no time limit, so its end time is only the one-year placeholder."""
    return job.time_limit_min == UNLIMITED and job.end_s >= job.start_s + YEAR_S


def _no_closed_nodes(_: int) -> int:
    """Return an empty node mask for any time."""
    return 0


class BackfillReservation(NamedTuple):
    """Resources set aside for a pending job from `start_s` to `end_s`."""

    start_s: int
    end_s: int
    job_id: int
    allocation: Allocation
    nodes: int
    cores: int
    bits: int


class Timeline:
    """A scheduling cycle's view of current and future free resources; it allocates from `free`."""

    def __init__(
        self, cluster: Cluster, now_s: int, free: FreeResources, active_jobs: ActiveJobIndex | None = None
    ) -> None:
        """Start from the resources in `free`, which is modified in place, with no backfill reservations.

        The cores of suspended jobs that will resume automatically are blocked. `active_jobs` is built if not given.
        """
        self.now_s = now_s
        self.soon_s = (now_s // 60 + 1) * 60
        """The time at which overdue jobs are assumed to end."""
        self.free = free
        self.reservations: list[BackfillReservation] = []
        self._cluster = cluster
        self._releases: ReleaseSchedule | None = None
        self._started: list[tuple[int, Allocation]] = []
        self._views: dict[int, FreeResources] = {}
        self._tracking_copies: list[FreeResources] = []
        self.taken: dict[int, int] = {}
        """The cores allocated in this cycle, by node index."""
        self.contested: set[int] = set()
        """Nodes on which cores are reserved for suspended jobs."""
        self.active_jobs = active_jobs or ActiveJobIndex(cluster)
        for job in self.active_jobs.group_by(is_waiting_to_resume).get(True, {}).values():
            for share in job.allocation.shares if job.allocation else ():
                free.block_cores(share.node, share.cores)
                self.contested.add(share.node)

    def tracking_copy(self, source: FreeResources | None = None) -> FreeResources:
        """Return a copy of the free resources from which all later job starts are also deducted."""
        self._tracking_copies.append((source or self.free).copy())
        return self._tracking_copies[-1]

    def nodes_reserved_before(self, end_s: int) -> int:
        """Return the mask of nodes with a backfill reservation that starts before `end_s`."""
        return reduce(or_, (resv.nodes for resv in self.reservations if resv.start_s < end_s), 0)

    def start(self, allocation: Allocation, duration_s: int) -> None:
        """Deduct the allocation of a job that starts now, and schedule its release."""
        self.free.take(allocation)
        for share in allocation.shares:
            self.taken[share.node] = self.taken.get(share.node, 0) | share.cores
        for view in (*self._views.values(), *self._tracking_copies):
            view.take(allocation)
        end_s = self.now_s + duration_s
        self._views.clear()
        if self._releases is None:
            self._started.append((end_s, allocation))
        else:
            self._releases.add(end_s, allocation)

    def reserve(
        self, job_id: int, start_s: int, duration_s: int, allocation: Allocation,
        free_at_start: FreeResources | None = None,
    ) -> BackfillReservation:  # fmt: skip
        """Add and return a backfill reservation that sets `allocation` aside for a pending job from `start_s`."""
        # Reserve the cores exclusively: until the start, they may belong to a job that does not share.
        allocation = allocation.with_(shared_in=None)
        cores = sum(share.cores.bit_count() for share in allocation.shares)
        bits = core_bitmap_of(allocation, self.free.layout)
        resv = BackfillReservation(start_s, start_s + duration_s, job_id, allocation, allocation.node_mask, cores, bits)
        self.restore([resv])
        return resv

    def restore(self, reservations: Iterable[BackfillReservation]) -> None:
        """Add reservations of an earlier cycle. One whose start has passed starts now."""
        for resv in reservations:
            insort(self.reservations, self._from_now(resv), key=lambda p: p[:3])
            self._views.clear()

    def cancel(self, reservations: Iterable[BackfillReservation]) -> None:
        """Remove reservations."""
        cancelled = [*map(self._from_now, reservations)]
        self.reservations = [resv for resv in self.reservations if resv not in cancelled]
        self._views.clear()

    def _from_now(self, resv: BackfillReservation) -> BackfillReservation:
        late_s = self.now_s - resv.start_s
        return resv._replace(start_s=self.now_s, end_s=resv.end_s + late_s) if late_s > 0 else resv

    def is_available(self, reservation: BackfillReservation) -> bool:
        """Return whether a reservation's nodes are usable and its resources are free throughout its interval."""
        resv, free, releases = self._from_now(reservation), self.free.copy(), self._release_schedule()
        releases.release_into(free, 0, bisect_right(releases.times_s, resv.start_s), ())
        others = [e for e in self.reservations if e.start_s < resv.end_s and e.end_s > resv.start_s]
        _, free = _subtract_reservations(free, others, resv.start_s, self._spare_mib)
        return not resv.nodes & ~free.usable and all(
            not share.cores & ~free.cores[share.node]
            and share.held.memory_mib <= free.memory[share.node]
            and has_all(free.devices_on(share.node), share.gres)
            for share in resv.allocation.shares
        )

    def may_fit_now(self, demand: Demand, candidates: int, duration_s: int) -> int:
        """Return the mask of the candidates that may serve a job that starts now, or 0 if they are too few."""
        free = self.free_for(duration_s)
        return candidates & free.usable & (-1 if demand.shared_in else free.nodes_with_cores(1))

    def _spare_mib(self, resv: BackfillReservation) -> dict[int, int]:
        """Return the memory left on each node of a reservation at its start."""
        releases, spare = self._release_schedule(), {node: self.free.memory[node] for node in bit_indexes(resv.nodes)}
        changes = [(1, e) for at_s in releases.times_s if at_s <= resv.start_s for e in releases.released_at(at_s)]
        changes += [(-1, e.allocation) for e in self.reservations if e.start_s <= resv.start_s < e.end_s]
        for sign, allocation in changes:
            for share in allocation.shares:
                if share.node in spare:
                    spare[share.node] += sign * share.held.memory_mib
        return spare

    def reserve_planned_nodes(self, cluster: Cluster) -> None:
        """Reserve the whole nodes that earlier cycles planned for pending jobs, from their expected starts."""
        for job_id in cluster.planned:
            job = cluster.jobs[job_id]
            if not job.start_s:
                continue
            nodes = [(index, self.free.layout.all_cores[index]) for index in bit_indexes(job.planned_nodes)]
            allocation = Allocation(tuple(NodeShare(index, cores) for index, cores in nodes))
            limit = job.spec.time_limit_min or cluster.partitions[job.partition].max_time_min
            start_s = max(job.start_s, self.now_s)
            self.reserve(job_id, start_s, YEAR_S if limit >= UNLIMITED else limit * 60, allocation, self.free)

    def free_for(self, duration_s: int, nodes: int = -1) -> FreeResources:
        """Return the resources that a job starting now can use without delaying a backfill reservation."""
        end_s, count = self.now_s + duration_s, 0
        for resv in self.reservations:
            if resv.start_s >= end_s:
                break
            count += 1
        if not count:
            return self.free
        view = self._views.get(count)
        if view is None:
            view = self.free.copy()
            for resv in self.reservations[:count]:
                view.take(resv.allocation, self._spare_mib(resv))
            self._views[count] = view
        return view

    def earliest_start(
        self, demand: Demand, candidates: int, duration_s: int, closed_at: ClosedAt | None = None,
        constraints: ReservationConstraints = UNCONSTRAINED,
        ignored: Container[int] = (), not_before_s: int = 0, not_after_s: int | None = None,
        prefer_busy: bool = False,
    ) -> tuple[int, Allocation, FreeResources] | None:  # fmt: skip
        """Return (start time, allocation, resources free then) for the earliest fit, or None.

        `closed_at` gives the nodes that are unavailable at a time. `ignored` contains the IDs of suspended jobs that
        need not be waited for.
        """
        starts = self.candidate_starts(
            demand, candidates, duration_s, closed_at or _no_closed_nodes, constraints, ignored
        )
        for time_s, available, free_at_start, window in starts:
            if not_after_s is not None and time_s > not_after_s:
                break
            if time_s < not_before_s:
                continue
            if (allocation := constraints.place(demand, window, available, time_s, time_s + duration_s)) is not None:
                return time_s, allocation, free_at_start
        return None

    def candidate_starts(
        self, demand: Demand, candidates: int, duration_s: int, closed_at: ClosedAt = _no_closed_nodes,
        constraints: ReservationConstraints = UNCONSTRAINED,
        ignored: Container[int] = (),
    ) -> Iterator[tuple[int, int, FreeResources, FreeResources]]:  # fmt: skip
        """Yield the times at which a job may fit on the nodes in the mask `candidates`.

        Each item is (time, available nodes, resources free at that time, resources free for the whole run). `closed_at`
        gives the nodes that are unavailable at a time. `ignored` contains the IDs of suspended jobs that need not be
        waited for.
        """
        releases = self._release_schedule()
        free, passed = self._first_fit(demand, candidates, closed_at, ignored)
        core_map: FreeCoreBitmap | None = None
        for time_s in self._probe_times(releases.times_s, passed, constraints):
            before, passed = passed, bisect_right(releases.times_s, time_s)
            releases.release_into(free, before, passed, ignored)
            if core_map is not None:
                core_map.add_released(
                    free, (item for at_s in releases.times_s[before:passed] for item in releases.released_at(at_s))
                )
            overlapping = [
                item for item in self.reservations if item.start_s < time_s + duration_s and item.end_s > time_s
            ]
            if overlapping and demand.jobs_per_core == 1:
                core_map = core_map or FreeCoreBitmap(free, candidates)
                if core_map.count_excluding(item.bits for item in overlapping) * free.layout.max_threads < demand.cpus:
                    continue
            available = candidates & ~closed_at(time_s)
            if not self._is_too_full(demand, free, available, time_s):
                yield time_s, available, *_subtract_reservations(free, overlapping, time_s, self._spare_mib)

    def _probe_times(self, times_s: list[int], passed: int, constraints: ReservationConstraints) -> Iterator[int]:
        """Yield start times to test: the first possible one, then later ends of jobs and reservations.

        `times_s` lists the expected job ends in order, of which the first `passed` must occur before the job can fit.
        """
        yield (first_s := times_s[passed - 1] if passed else self.now_s)
        probes = [first_s, *times_s[bisect_right(times_s, first_s) :]]
        for end_s in (resv.end_s for resv in self.reservations if resv.end_s > first_s):
            if probes[(index := bisect_right(probes, end_s)) - 1] != end_s:
                probes.insert(index, end_s)
        if len(probes) > MAX_PROBES:
            step = -(-len(probes) // MAX_PROBES)
            probes = [*probes[:MAX_PROBES], *probes[MAX_PROBES::step], probes[-1]]
        if constraints.others:
            probes = sorted(
                {*probes, *(end_s for time_s in (first_s, probes[-1]) for _, end_s in constraints.next_windows(time_s))}
            )
        yield from probes[1:]

    def _first_fit(
        self, demand: Demand, candidates: int, closed_at: ClosedAt, ignored: Container[int]
    ) -> tuple[FreeResources, int]:
        """Return the free resources when a job first fits, and how many job end times have passed by then.

        Backfill reservations are ignored. If the job never fits, the result is that after the last end.
        """
        releases = self._release_schedule()
        free, times_s = self.free.copy(), releases.times_s
        if not times_s or fits(demand, free, candidates & ~closed_at(self.now_s)):
            return free, 0
        low, high = 1, len(times_s)
        while low < high:
            middle = min((low + high) // 2, 2 * low + 16)  # The fit is usually early.
            probe = free.copy()
            releases.release_into(probe, low - 1, middle, ignored)
            if fits(demand, probe, candidates & ~closed_at(times_s[middle - 1])):
                high = middle
            else:
                free, low = probe, middle + 1
        releases.release_into(free, low - 1, low, ignored)
        return free, low

    def _is_too_full(self, demand: Demand, free: FreeResources, candidates: int, time_s: int) -> bool:
        """Return whether a cheap bound shows that active backfill reservations leave too few cores."""
        if demand.jobs_per_core > 1:
            return False
        active = [resv for resv in self.reservations if resv.start_s <= time_s < resv.end_s]
        reserved = sum([resv.cores for resv in active if not resv.nodes & ~candidates])
        remaining = free.cores_in(candidates & free.usable) - reserved
        return remaining * free.layout.max_threads < demand.cpus

    def _release_schedule(self) -> ReleaseSchedule:
        """Return the schedule by which active jobs release their resources, building it on first use."""
        if self._releases is None:
            self._releases = ReleaseSchedule(self._cluster, self.active_jobs, self.now_s, self.soon_s)
            for end_s, allocation in self._started:
                self._releases.add(end_s, allocation)
        return self._releases


def _subtract_reservations(
    free: FreeResources,
    overlapping: list[BackfillReservation],
    start_s: int,
    spare_mib: Callable[[BackfillReservation], dict[int, int]],
) -> tuple[FreeResources, FreeResources]:
    """Return the resources that backfill reservations leave free at a run's start and throughout it."""
    if not overlapping:
        return free, free
    free_at_start = free.copy()
    for resv in (other for other in overlapping if other.start_s <= start_s):
        free_at_start.take(resv.allocation)
    window = free_at_start.copy()
    for resv in (other for other in overlapping if other.start_s > start_s):
        window.take(resv.allocation, spare_mib(resv))
    return free_at_start, window
