"""The test for the nodes on which a job may start now without delaying a backfill reservation.

It runs for every distinct request in the queue and nearly always fails, so it works on node masks. A single node's
profile is read only if the node has enough resources now and is partly reserved during the run. Free resources only
shrink within a cycle, so a shortage found there is remembered, and rules the node out for later jobs.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from functools import reduce
from itertools import accumulate
from operator import itemgetter, or_

from flurm.core.records.bits import bit_indexes
from flurm.core.records.jobs import Allocation
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.placement import Demand, FreeResources
from flurm.sched.availability.node_profile import GresNeed, Need, Sharing, sharing_of
from flurm.sched.availability.profiles import Profiles, RunWindow

MAX_VIEWS = 12
"""The number of durations for which the result of `free_for` is kept."""
MAX_INSERTIONS = 4
"""With more additions than this, rebuilding a `_GrowingMask` is faster than inserting each."""


class _GrowingMask:
    """A set of nodes that grows with time. Append (time, node mask) pairs to `added`, in any order."""

    __slots__ = ("_masks", "_times_s", "added")

    def __init__(self) -> None:
        self.added: list[tuple[int, int]] = []
        self._times_s: list[int] = []
        self._masks = [0]

    def before(self, end_s: int) -> int:
        """Return the mask of the nodes that join the set before a time."""
        if self.added:
            self._merge()
        return self._masks[bisect_left(self._times_s, end_s)]

    def _merge(self) -> None:
        times_s, masks = self._times_s, self._masks
        if len(self.added) > MAX_INSERTIONS:
            pairs = sorted([*zip(times_s, masks[1:], strict=True), *self.added], key=itemgetter(0))
            times_s[:], masks[1:] = map(itemgetter(0), pairs), accumulate(map(itemgetter(1), pairs), or_)
        else:
            for time_s, nodes in self.added:
                index = bisect_left(times_s, time_s)
                if nodes & ~masks[index]:
                    times_s.insert(index, time_s)
                    masks[index + 1 :] = [mask | nodes for mask in masks[index:]]
        self.added.clear()


class ImmediateFit:
    """The resources that reservations leave for jobs that start now. Replace it when a reservation is removed."""

    def __init__(self, profiles: Profiles) -> None:
        """Follow the reservations in `profiles`."""
        self._profiles, self._free, self._now_s = profiles, profiles.free, profiles.now_s
        self._reservations, self._count = profiles.reservations, 0
        self._reserved, self._fully_reserved = _GrowingMask(), _GrowingMask()
        self._short_of_cores: dict[tuple[int, Sharing], _GrowingMask] = defaultdict(_GrowingMask)
        self._short_of_memory: dict[int, _GrowingMask] = defaultdict(_GrowingMask)
        self._short_of_gres: dict[GresNeed, _GrowingMask] = defaultdict(_GrowingMask)
        self._gres_needs: dict[tuple[str, str, int], tuple[GresRequest, int]] = {}
        self._views: dict[int, tuple[FreeResources, int]] = {}
        """By duration: the resources free for that long, and the mask of the nodes whose reservations it reflects."""

    @property
    def gres_needs(self) -> Iterator[tuple[GresRequest, int]]:
        """The GRES requests and per-node counts that have been tested."""
        return iter(self._gres_needs.values())

    def take(self, allocation: Allocation) -> None:
        """Deduct the allocation of a job that starts now."""
        for view, _ in self._views.values():
            view.take(allocation)
        self._invalidate_views(allocation.node_mask)

    def _invalidate_views(self, nodes: int) -> None:
        self._views = {duration_s: (view, loaded & ~nodes) for duration_s, (view, loaded) in self._views.items()}

    def free_for(self, duration_s: int, nodes: int) -> FreeResources:
        """Return the resources that are free from now for a duration. They are right only on the mask `nodes`."""
        nodes &= self.reserved_before(self._now_s + duration_s)
        if not self._free.shared:
            nodes &= self._free.nodes_with_cores(1)
        if not nodes:
            return self._free
        view, loaded = self._views.pop(duration_s) if duration_s in self._views else (self._free.copy(), 0)
        self._views[duration_s] = view, loaded | nodes
        if len(self._views) > MAX_VIEWS:
            del self._views[next(iter(self._views))]
        self._profiles.prepare()
        return RunWindow(view, self._profiles.get, duration_s).at(self._now_s, nodes & ~loaded)

    def reserved_before(self, end_s: int) -> int:
        """Return the mask of nodes with a reservation that starts before `end_s`."""
        if self._count < len(self._reservations):
            self._add_reservations()
        return self._reserved.before(end_s)

    def _add_reservations(self) -> None:
        added, self._count = self._reservations[self._count :], len(self._reservations)
        self._reserved.added += [(item.start_s, item.nodes) for item in added]
        self._fully_reserved.added += [(item.start_s, item.full_nodes) for item in added if item.full_nodes]
        if self._views:
            self._invalidate_views(reduce(or_, [item.nodes for item in added]))

    def viable_nodes(self, demand: Demand, candidates: int, duration_s: int) -> int:
        """Return the mask of the candidates that meet a demand's per-node minimums, or 0 if they are too few."""
        free, end_s, sharing = self._free, self._now_s + duration_s, None
        nodes, cores = candidates & free.usable, -(-demand.min_free_node_cpus // free.layout.max_threads)
        if demand.whole_nodes:
            cores = max(cores, free.layout.fewest_cores(nodes))
        if demand.shared_in is not None:
            sharing = sharing_of(demand)
        elif not (nodes := nodes & free.nodes_with_cores(cores)):
            return 0
        if self._count < len(self._reservations):
            self._add_reservations()
        nodes &= ~(self._fully_reserved.before(end_s) | self._short_of_cores[cores, sharing].before(end_s))
        memory_mib = demand.memory_per_node_mib or demand.memory_per_cpu_mib * demand.min_node_cpus
        if nodes and memory_mib:
            nodes &= free.nodes_with_memory(memory_mib)
        if not nodes:
            return 0
        gres: GresNeed = ()
        for request in demand.gres:
            gres += ((request, count := request.min_per_node(1, demand.sockets)),)
            self._gres_needs[request.name, request.type, count] = request, count
            nodes = free.nodes_with_gres(request, count, nodes)
        if nodes.bit_count() >= demand.min_nodes:
            nodes = self._without_shortages(nodes, (cores, memory_mib, gres), sharing, end_s)
        if (count := nodes.bit_count()) < demand.min_nodes or demand.required & ~nodes:
            return 0
        if sharing or count * demand.min_node_cpus >= demand.cpus:
            return nodes
        return nodes if free.cores_in(nodes) * free.layout.max_threads >= demand.min_free_cpus else 0

    def _without_shortages(self, nodes: int, need: Need, sharing: Sharing, end_s: int) -> int:
        """Return the nodes of a mask whose profiles meet a need from now until `end_s`."""
        cores, memory_mib, gres = need
        # Similar memory sizes share what is known: keep the three most significant bits.
        rounded_mib = memory_mib & -(1 << memory_mib.bit_length() >> 3)
        nodes &= ~self._short_of_memory[rounded_mib].before(end_s)
        if gres:
            nodes &= ~self._short_of_gres[gres].before(end_s)
        if not (uncertain := nodes and nodes & (self.reserved_before(end_s) | ~self._free.nodes_with_cores(cores))):
            return nodes
        self._profiles.prepare()
        for node in bit_indexes(uncertain):
            if shortage := self._profiles.get(node, sharing).first_shortage(need, self._now_s, end_s):
                time_s, (cores_left, memory_left, _) = shortage
                nodes ^= 1 << node
                if cores_left.bit_count() < cores:
                    self._short_of_cores[cores, sharing].added.append((time_s, 1 << node))
                elif memory_left < rounded_mib:
                    self._short_of_memory[rounded_mib].added.append((time_s, 1 << node))
                elif memory_left >= memory_mib:
                    self._short_of_gres[gres].added.append((time_s, 1 << node))
        return nodes
