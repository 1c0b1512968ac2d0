"""The constraints that advance reservations place on jobs during a scheduling cycle.

A job outside reservations must avoid all that are active at any time during its run. A job in a reservation must stay
within it, and avoid all others that its own may not overlap.
"""

from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

from flurm.core.policy.preempt_rules import may_borrow
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import Grants
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.reservations import Reservation
from flurm.core.records.resources import NO_RESOURCES, Resources
from flurm.core.records.state_cache import StateCache
from flurm.core.reservations import access
from flurm.core.select import licenses
from flurm.core.select.placement import Demand, FreeResources, select_nodes


class ResolvedReservation(NamedTuple):
    """A reservation with its nodes as a mask and, if partial, its cores and GRES by node index."""

    reservation: Reservation
    nodes: int
    cores: dict[int, int]
    grants: dict[int, Grants]


class ReservationConstraints(NamedTuple):
    """The reservation that a job runs in (`own`) and the reservations that it must avoid (`others`)."""

    own: ResolvedReservation | None = None
    others: tuple[ResolvedReservation, ...] = ()

    @property
    def allowed_nodes(self) -> int:
        """The mask of nodes that the job's own reservation allows; -1 means all."""
        return -1 if self.own is None or self.own.reservation.has_flag("FLEX", "ANY_NODES") else self.own.nodes

    def has_ended(self, time_s: int) -> bool:
        """Return whether the job's own reservation, unless FLEX, has no occurrence left at this time."""
        own = self.own
        return own is not None and not own.reservation.has_flag("FLEX") and own.reservation.next_window(time_s) is None

    def overlapping(self, start_s: int, end_s: int) -> list[ResolvedReservation]:
        """Return the reservations that the job must avoid and that overlap a time interval."""
        return [other for other in self.others if other.reservation.overlaps(start_s, end_s)]

    def place(
        self, demand: Demand, free: FreeResources, candidates: int, start_s: int, end_s: int
    ) -> Allocation | None:
        """Select an allocation for a time interval that respects reservations, or return None.

        A job that may leave its reservation uses as much of it as possible.
        """
        own, closed = self.own, list[tuple[int, int]]()
        for other in self.overlapping(start_s, end_s) if self.others else ():
            candidates &= -1 if other.cores else ~other.nodes
            closed += other.cores.items()
        if own is not None and self.allowed_nodes != -1:
            closed += [(node, ~cores) for node, cores in own.cores.items()]
        if closed:
            free = free.without(closed)
            self._exclude_reserved_devices(free, start_s, end_s)
        if own is not None and self.allowed_nodes == -1 and (inside := candidates & own.nodes):
            outside = bit_indexes(candidates & ~inside & free.nodes_with_cores(1))
            for count in (0, *(1 << power for power in range(len(outside).bit_length()))):
                if allocation := select_nodes(demand, free, inside | sum(1 << node for node in outside[:count])):
                    return allocation
        return select_nodes(demand, free, candidates)

    def _exclude_reserved_devices(self, free: FreeResources, start_s: int, end_s: int) -> None:
        """Remove from `free` the GRES that others have reserved or that lies outside the job's reservation."""
        for item in self.overlapping(start_s, end_s):
            for node, grants in item.grants.items():
                free.grant(node, grants)
        for node, own_grants in self.own.grants.items() if self.own is not None and self.allowed_nodes != -1 else ():
            own_devices = {(item.name, item.index) for item in own_grants}
            same_name = (item for item in free.devices_on(node) if any(item.name == name for name, _ in own_devices))
            free.grant(
                node, tuple(item.grant(item.count) for item in same_name if (item.name, item.index) not in own_devices)
            )

    def next_windows(self, after_s: int) -> Iterator[tuple[int, int]]:
        """Yield the (start, end) of the next occurrence of each reservation that the job must avoid."""
        return filter(None, (other.reservation.next_window(after_s) for other in self.others))


UNCONSTRAINED = ReservationConstraints()
_RESOLVED_CACHE = StateCache[str, ResolvedReservation]("reservations node_order shape_version")


class ReservationCalendar:
    """A cluster's reservations and remaining licenses at one point in time."""

    def __init__(self, cluster: Cluster, now_s: int) -> None:
        """Resolve the reservations to nodes, cores and GRES as of `now_s`."""
        self._cluster, self._now_s = cluster, now_s
        cache = _RESOLVED_CACHE.for_state(cluster)
        self.resolved: dict[str, ResolvedReservation] = {}
        for name, resv in sorted(cluster.reservations.items()):
            if name not in cache:
                cores = access.reserved_cores(cluster, resv) if resv.cores else {}
                cache[name] = ResolvedReservation(
                    resv, access.reserved_node_mask(cluster, resv), cores, access.reserved_devices(cluster, resv)
                )
            self.resolved[name] = cache[name]._replace(reservation=resv.as_of(now_s))
        self._constraints: dict[tuple[str | None, tuple[str, ...]], ReservationConstraints] = {}
        reservations = [resv.reservation for resv in self.resolved.values()]
        self.magnetic = [resv for resv in reservations if resv.has_flag("MAGNETIC") and resv.overlaps(now_s, now_s + 1)]
        self.borrowable = [resv for resv in reservations if resv.max_start_delay_s]

    @cached_property
    def _free_licenses(self) -> Resources:
        """The licenses that no job uses."""
        return licenses.free(self._cluster) if licenses.configured(self._cluster) else NO_RESOURCES

    @cached_property
    def _reserved_licenses(self) -> dict[str, Resources]:
        """The unused licenses of each reservation that has licenses."""
        return {
            name: licenses.requested(resv.reservation.licenses) - licenses.used(self._cluster, name)
            for name, resv in self.resolved.items()
            if resv.reservation.licenses
        }

    def borrowable_by(self, spec: JobSpec) -> tuple[str, ...]:
        """Return the names of the reservations that a job may overlap under MaxStartDelay."""
        return tuple([resv.name for resv in self.borrowable if may_borrow(spec, resv)])

    def constraints_for(self, name: str | None, borrowed: tuple[str, ...] = ()) -> ReservationConstraints:
        """Return the cached constraints for a job in the named reservation, or in none.

        `borrowed` names the reservations that the job may overlap under MaxStartDelay.
        """
        if (name, borrowed) not in self._constraints:
            self._constraints[name, borrowed] = self._build_constraints(name, borrowed)
        return self._constraints[name, borrowed]

    def _build_constraints(self, name: str | None, borrowed: tuple[str, ...]) -> ReservationConstraints:
        """Determine which reservations a job must avoid, given the MAINT and OVERLAP flags of its own.

        `name` is its own reservation. `borrowed` names those that it may overlap under MaxStartDelay.
        """
        own = self.resolved.get(name or "")
        others = [other for key, other in self.resolved.items() if other is not own and key not in borrowed]
        if own is not None and own.reservation.has_flag("MAINT", "OVERLAP"):
            others = [
                other
                for other in others
                if other.reservation.has_flag("MAINT") and not own.reservation.has_flag("MAINT")
            ]
        return ReservationConstraints(own, tuple(others))

    def earliest_start_s(self, name: str, spec: JobSpec, partition: str) -> int | None:
        """Return the earliest time at which a job may start in a reservation, or None if it never may."""
        reservation = self.resolved[name].reservation if name in self.resolved else None
        if (
            reservation is None
            or reservation.groups
            or not access.allows_job(self._cluster, reservation, spec, partition)
        ):
            return None
        window = (self._now_s, 0) if reservation.has_flag("FLEX") else reservation.next_window(self._now_s)
        return max(self._now_s, window[0]) if window else None

    def ends_before_job(self, name: str, duration_s: int) -> bool:
        """Return whether a reservation's end would terminate a job that starts now before its time limit."""
        reservation = self.resolved[name].reservation
        window = None if reservation.has_flag("FLEX") else reservation.next_window(self._now_s)
        return window is not None and self._now_s + duration_s > window[1] + self._cluster.scheduling.over_run_s

    def available_licenses(
        self, constraints: ReservationConstraints, duration_s: int, start_s: int | None = None
    ) -> Resources:
        """Return the unused licenses that are not reserved for others during a run from `start_s` or now."""
        available, start_s = self._free_licenses, start_s or self._now_s
        for other in constraints.overlapping(start_s, start_s + duration_s) if self._reserved_licenses else ():
            reserved = self._reserved_licenses.get(other.reservation.name, NO_RESOURCES)
            available -= Resources.from_counts({name: max(0, count) for name, count in reserved.counts})
        return available

    def take_licenses(self, spec: JobSpec, reservation: str | None) -> None:
        """Deduct a starting job's licenses from the free counts and from its reservation."""
        self._free_licenses -= licenses.requested(spec.licenses)
        if reservation in self._reserved_licenses:
            self._reserved_licenses[reservation] -= licenses.requested(spec.licenses)
