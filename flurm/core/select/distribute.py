"""Node capacities for a job, and the distribution of its CPUs and GRES over the chosen nodes."""

from collections.abc import Collection, Iterator
from heapq import heapify, heappop, heappush

from flurm.core.records.bits import bit_indexes
from flurm.core.records.gres import MILLIGPU
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.record import UNLIMITED
from flurm.core.select import node_share
from flurm.core.select.demand import Demand
from flurm.core.select.free_resources import FreeResources, mask_of
from flurm.core.select.gres_budget import GresBudget, can_satisfy_all, cpus_for_gres, distribute_gres, min_gres_counts
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.gres_select import fits_shared_gpu


class NodeCapacities(dict[int, int]):
    """The CPUs that each node index can give to a job, computed lazily and once for identical nodes."""

    def __init__(self, demand: Demand, free: FreeResources) -> None:
        """Prepare to compute, on first lookup, how many CPUs each node in `free` can give to the job."""
        self._demand, self._free = demand, free
        self._job_gres = [gres for gres in demand.gres if gres.is_job_level]
        self._min_gres = min_gres_counts(demand.gres, sockets=demand.sockets) if self._job_gres else {}
        self._node_floors = dict(demand.node_floors)
        self._by_state: dict[tuple[object, ...], int] = {}
        self._shares: dict[tuple[object, ...], NodeShare | None] = {}
        self.largest = free.layout.max_cores * free.layout.max_threads

    def __missing__(self, index: int) -> int:
        """Compute and cache the CPUs that the node with this index can give to the job, or 0 if too few."""
        free = self._free
        key = free.layout.type_of[index], free.cores[index], free.memory[index], free.granted.get(index)
        if key not in self._by_state:
            self._by_state[key] = node_share.capacity(self._demand, self._free_on(index))
        cpus = self._by_state[key]
        if self._node_floors and cpus < self._node_floors.get(index, 0):
            cpus = 0
        self[index] = cpus
        return cpus

    def _free_on(self, index: int) -> node_share.NodeAvailability:
        """Return the free cores, memory and GRES of one node."""
        free = self._free
        available = free.devices_on(index) if self._demand.gres or self._demand.whole_nodes else ()
        return node_share.NodeAvailability(free.layout.nodes[index], free.cores[index], free.memory[index], available)

    def _share(self, index: int, cpus: int, counts: tuple[int, ...]) -> NodeShare | None:
        """Select a node's cores, memory and devices for `cpus` and a count per GRES request, or None.

        Identical nodes reuse the result.
        """
        free = self._free
        key = free.layout.type_of[index], free.cores[index], free.memory[index], free.granted.get(index), cpus, counts
        if (cached := self._shares.get(key)) is not None:
            return NodeShare(index, cached.cores, cached.held, cached.gres, cached.cpus_for_tasks)
        share = self._shares[key] = node_share.select_share(self._demand, self._free_on(index), cpus, counts)
        return share

    def _gres_budget(self, index: int) -> GresBudget:
        """Return a node's free GRES devices, with the CPUs and memory that the job could use with them."""
        return node_share.gres_budget(self._demand, self._free_on(index), self[index])

    def _max_gres(self, index: int, gres: GresRequest) -> int:
        """Return how many devices a node can give to one request, after the minimum for the others."""
        return self._gres_budget(index).max_count(gres, self._min_gres)

    def best_fit(self, nodes: int, cpus: int) -> int | None:
        """Return the node with the fewest free CPUs that has `cpus`, or None. A GRES job gets the first fit.

        A part of a GPU goes to a GPU that is already shared, if any node has room on one.
        """
        free = self._free
        for part in (gres for gres in self._demand.gres if gres.name == MILLIGPU):
            used = (index for index in free.granted if nodes >> index & 1)
            sharing = mask_of(index for index in used if fits_shared_gpu(free.devices_on(index), part))
            if (match := self._first_fit(sharing, cpus)) is not None:
                return match
        for gres in self._job_gres:
            nodes = free.nodes_with_gres(gres, gres.per_job, nodes)
        if self._demand.gres or self._demand.max_node_cpus == cpus:
            return self._first_fit(nodes, cpus)
        if free.layout.max_threads > 1:
            return min(
                (index for index in bit_indexes(nodes) if self[index] >= cpus), key=self.__getitem__, default=None
            )
        nodes &= free.nodes_with_cores(cpus)
        for count in range(cpus + 1, self.largest + 2):
            if (fuller := nodes & ~free.nodes_with_cores(count)) and (
                match := self._first_fit(fuller, cpus)
            ) is not None:
                return match
            nodes ^= fuller
        return None

    def _first_fit(self, nodes: int, cpus: int) -> int | None:
        """Return the lowest node index in a mask with enough CPUs and GRES, or None."""
        while nodes:
            index = (nodes & -nodes).bit_length() - 1
            if self[index] >= cpus and self.has_enough_gres((index,)):
                return index
            nodes &= nodes - 1
        return None

    def has_enough_gres(self, nodes: Collection[int]) -> bool:
        """Return whether these nodes together satisfy the job-level GRES totals."""
        return not self._job_gres or (
            all(sum(self._max_gres(e, gres) for e in nodes) >= gres.per_job for gres in self._job_gres)
            and can_satisfy_all(map(self._gres_budget, nodes), self._min_gres)
        )

    def extend_for_gres(self, first: dict[int, int], others: int) -> Iterator[dict[int, int]]:
        """Yield node selections that extend `first` until the job-level GRES totals (--gpus) are met.

        A selection maps node indexes to CPU capacities. Nodes from the mask `others` are added by weight and then GRES
        count for the first selection, and by GRES count alone for the second.
        """
        gres_counts = {
            index: [self._max_gres(index, gres) for gres in self._job_gres] for index in (*first, *bit_indexes(others))
        }
        by_count = sorted(bit_indexes(others), key=lambda index: -sum(gres_counts[index]))
        for order in (sorted(by_count, key=lambda index: self._free.layout.nodes[index].weight), by_count):
            chosen, missing = dict(first), [gres.per_job for gres in self._job_gres]
            for index in (*first, *order)[: self._demand.max_nodes]:
                chosen[index] = self[index]
                missing = [needed - count for needed, count in zip(missing, gres_counts[index], strict=True)]
                if max(missing) <= 0 and can_satisfy_all(map(self._gres_budget, chosen), self._min_gres):
                    yield chosen
                    break

    def allocate(self, chosen: dict[int, int]) -> Allocation | None:
        """Distribute the job's CPUs and GRES over the chosen nodes, or return None if they do not fit.

        `chosen` maps node indexes to capacities. Every node gives its minimum. Earlier nodes give as much as they can,
        but no core that spare threads on later nodes make unnecessary.
        """
        demand, shares, layout = self._demand, [], self._free.layout
        counts, floors = self._distribute_gres(chosen)
        if any(
            sum(node_counts[i] for node_counts in counts) < gres.per_job
            for i, gres in enumerate(demand.gres)
            if gres.is_job_level
        ):
            return None
        if self._node_floors:
            floors = [max(floor, self._node_floors.get(index, 0)) for index, floor in zip(chosen, floors, strict=True)]
        if demand.is_even or demand.padded_cpus:  # Use CPUs that the job gets anyway before taking more.
            level = UNLIMITED if demand.is_even else demand.padded_cpus + -demand.padded_cpus % demand.task_cpus
            floors = _balance_cpus(floors, [min(capacity, level) for capacity in chosen.values()], demand)
        cpus, later_floors, later_capacity = demand.cpus, sum(floors), sum(chosen.values())
        spares = self._spare_threads(chosen, floors) if demand.task_cpus == 1 and layout.max_threads > 1 else {}
        later_spare = sum(spares.values())
        for (index, capacity), node_counts, floor in zip(chosen.items(), counts, floors, strict=True):
            later_floors, later_capacity = later_floors - floor, later_capacity - capacity
            node_cpus = max(floor, min(capacity, cpus - later_floors))
            if later_capacity and spares:
                later_spare -= spares[index]
                needed, minimum = max(floor, cpus - later_floors - later_spare), max(floor, cpus - later_capacity)
                node_cpus = _round_to_cores(node_cpus, self._threads(index), needed, minimum)
            node_cpus = min(capacity, node_cpus + -node_cpus % demand.task_cpus)
            cpus -= node_cpus
            if (share := self._share(index, node_cpus, node_counts)) is None:
                return None
            shares.append(share)
        shares.sort(key=lambda share: share.node)
        return Allocation(tuple(shares), demand.whole_nodes)

    def _threads(self, index: int) -> int:
        """Return the number of threads per core that the job can use on a node."""
        return min(self._demand.threads, self._free.layout.nodes[index].cpus_per_core)

    def _spare_threads(self, chosen: dict[int, int], floors: list[int]) -> dict[int, int]:
        """Return, for each node, the unused threads in the cores that its minimum CPU count occupies."""
        pairs = zip(chosen.items(), floors, strict=True)
        return {
            index: max(0, min(capacity - floor, -floor % self._threads(index))) for (index, capacity), floor in pairs
        }

    def _distribute_gres(self, chosen: Collection[int]) -> tuple[list[tuple[int, ...]], list[int]]:
        """Return each node's count for each GRES request, and its resulting minimum CPUs.

        A count of 0 means that the request itself determines it.
        """
        requests, floor = self._demand.gres, self._demand.min_node_cpus
        if not self._job_gres:
            return [()] * len(chosen), [floor] * len(chosen)
        by_node = distribute_gres([self._gres_budget(index) for index in chosen], [self._min_gres] * len(chosen))
        counts = [tuple(node_counts[gres] if gres.is_job_level else 0 for gres in requests) for node_counts in by_node]
        return counts, [max(floor, cpus_for_gres(node_counts)) for node_counts in by_node]


def _round_to_cores(cpus: int, threads: int, needed: int, minimum: int) -> int:
    """Reduce a node's CPU count to the cores that `needed` requires.

    A partial core is dropped unless that leaves less than `minimum`. As in Slurm, a node without hyperthreads gives all
    its CPUs.
    """
    if threads == 1:
        return cpus
    cpus = min(cpus, needed + -needed % threads)
    whole = cpus - cpus % threads
    return whole if whole >= minimum else cpus


def _balance_cpus(floors: list[int], capacities: list[int], demand: Demand) -> list[int]:
    """Raise per-node CPU counts to the demand's total, adding each task to the node with the fewest."""
    counts, remaining = list(floors), demand.cpus - sum(floors)
    heap = [(cpus, index) for index, cpus in enumerate(floors)]
    heapify(heap)
    while remaining > 0 and heap:
        cpus, index = heappop(heap)
        if cpus + demand.task_cpus <= capacities[index]:
            counts[index], remaining = cpus + demand.task_cpus, remaining - demand.task_cpus
            heappush(heap, (counts[index], index))
    return counts
