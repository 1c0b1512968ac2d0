"""Reservations as a pass sees them: around each job there is a fence, which moves with the time.

A job in no reservation is kept off all that hold at any moment of its run. One in a reservation is kept within it, and
off others but for those that its own may overlap.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from flurm.core.places import licenses
from flurm.core.places.placement import Demand, Free, place
from flurm.core.policy.precedence import borrows
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import Grants
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.memo import Memo
from flurm.core.records.reservations import Reservation
from flurm.core.records.resources import NOTHING, Resources
from flurm.core.reservations import access


class Booked(NamedTuple):
    """A reservation with its nodes as a mask, and its cores by node index where it has not all."""

    reservation: Reservation
    nodes: int
    cores: dict[int, int]
    grants: dict[int, Grants]


class Fence(NamedTuple):
    """`own`: the reservation that a job is in; `others`: those that it is kept off."""

    own: Booked | None = None
    others: tuple[Booked, ...] = ()

    @property
    def within(self) -> int:
        """The nodes that it may ever have."""
        return -1 if self.own is None or self.own.reservation.has("FLEX", "ANY_NODES") else self.own.nodes

    def is_over(self, moment_s: int) -> bool:
        """Whether the reservation that a job is in has no time left for it then."""
        own = self.own
        return own is not None and not own.reservation.has("FLEX") and own.reservation.window(moment_s) is None

    def met(self, start_s: int, end_s: int) -> list[Booked]:
        """The others that a run would reach into."""
        return [each for each in self.others if each.reservation.meets(start_s, end_s)]

    def place(self, demand: Demand, free: Free, candidates: int, start_s: int, end_s: int) -> Allocation | None:
        """`place` for such a run; who may leave his reservation has as much of it as he can."""
        own, closed = self.own, list[tuple[int, int]]()
        for each in self.met(start_s, end_s) if self.others else ():
            candidates &= -1 if each.cores else ~each.nodes
            closed += each.cores.items()
        if own is not None and self.within != -1:
            closed += [(node, ~cores) for node, cores in own.cores.items()]
        if closed:
            free = free.without(closed)
            self._close_devices(free, start_s, end_s)
        if own is not None and self.within == -1 and (inside := candidates & own.nodes):
            outside = bits_of(candidates & ~inside & free.with_cores(1))
            for count in (0, *(1 << power for power in range(len(outside).bit_length()))):
                if found := place(demand, free, inside | sum(1 << node for node in outside[:count])):
                    return found
        return place(demand, free, candidates)

    def _close_devices(self, free: Free, start_s: int, end_s: int) -> None:
        for each in self.met(start_s, end_s):
            for node, grants in each.grants.items():
                free.grant(node, grants)
        for node, own in self.own.grants.items() if self.own is not None and self.within != -1 else ():
            cards = {(each.name, each.index) for each in own}
            named = (each for each in free.stock(node) if any(each.name == name for name, _ in cards))
            free.grant(node, tuple(each.grant(each.count) for each in named if (each.name, each.index) not in cards))

    def windows(self, after_s: int) -> Iterator[tuple[int, int]]:
        """The next times of the others."""
        return filter(None, (each.reservation.window(after_s) for each in self.others))


OPEN = Fence()
_BOOKED = Memo[str, Booked]("reservations node_order shape_version")


class Calendar:
    """A cluster's reservations at one moment, and the licenses that are left."""

    def __init__(self, cluster: Cluster, now_s: int) -> None:
        self._cluster, self._now_s = cluster, now_s
        known = _BOOKED.of(cluster)
        self.booked: dict[str, Booked] = {}
        for name, each in sorted(cluster.reservations.items()):
            if name not in known:
                cores = access.cores_of(cluster, each) if each.cores else {}
                known[name] = Booked(each, access.nodes_of(cluster, each), cores, access.grants_of(cluster, each))
            self.booked[name] = known[name]._replace(reservation=each.at(now_s))
        self._fences: dict[tuple[str | None, tuple[str, ...]], Fence] = {}
        every = [each.reservation for each in self.booked.values()]
        self.magnetic = [each for each in every if each.has("MAGNETIC") and each.meets(now_s, now_s + 1)]
        self.lending = [each for each in every if each.max_start_delay_s]
        self._free_licenses = licenses.free(cluster) if licenses.configured(cluster) else NOTHING
        self._kept_licenses = {
            each.name: licenses.wanted(each.licenses) - licenses.used(cluster, each.name)
            for each in every
            if each.licenses
        }

    def borrowed_by(self, spec: JobSpec) -> tuple[str, ...]:
        """Those that do not keep a job off."""
        return tuple([each.name for each in self.lending if borrows(spec, each)])

    def fence(self, name: str | None, borrowed: tuple[str, ...] = ()) -> Fence:
        """Around a job in the reservation of this name, or in none."""
        if (name, borrowed) not in self._fences:
            self._fences[name, borrowed] = self._fence(name, borrowed)
        return self._fences[name, borrowed]

    def _fence(self, name: str | None, borrowed: tuple[str, ...]) -> Fence:
        own = self.booked.get(name or "")
        others = [each for key, each in self.booked.items() if each is not own and key not in borrowed]
        if own is not None and own.reservation.has("MAINT", "OVERLAP"):
            others = [each for each in others if each.reservation.has("MAINT") and not own.reservation.has("MAINT")]
        return Fence(own, tuple(others))

    def opens_s(self, name: str, spec: JobSpec, partition: str) -> int | None:
        """From when on a job may start in a reservation; None: never."""
        its = self.booked[name].reservation if name in self.booked else None
        if its is None or its.groups or not access.admits(self._cluster, its, spec, partition):
            return None
        window = (self._now_s, 0) if its.has("FLEX") else its.window(self._now_s)
        return max(self._now_s, window[0]) if window else None

    def cuts_short(self, name: str, duration_s: int) -> bool:
        """Whether the end of a reservation would end a run in it that starts now, before its time limit."""
        its = self.booked[name].reservation
        window = None if its.has("FLEX") else its.window(self._now_s)
        return window is not None and self._now_s + duration_s > window[1] + self._cluster.scheduling.over_run_s

    def licenses_for(self, fence: Fence, duration_s: int, start_s: int | None = None) -> Resources:
        """Of those that no job has now, what a job could have which starts then, or now."""
        left, start_s = self._free_licenses, start_s or self._now_s
        for each in fence.met(start_s, start_s + duration_s) if self._kept_licenses else ():
            kept = self._kept_licenses.get(each.reservation.name, NOTHING)
            left -= Resources.counted({name: max(0, count) for name, count in kept.counts})
        return left

    def take_licenses(self, spec: JobSpec, reservation: str | None) -> None:
        """A job has those that it asks for."""
        self._free_licenses -= licenses.wanted(spec.licenses)
        if reservation in self._kept_licenses:
            self._kept_licenses[reservation] -= licenses.wanted(spec.licenses)
