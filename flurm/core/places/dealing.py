"""What nodes have for one demand at one moment, and how its CPUs and devices are dealt to those that are chosen."""

from collections.abc import Collection, Iterator
from heapq import heapify, heappop, heappush

from flurm.core.places import offers
from flurm.core.places.asks import Ask
from flurm.core.places.demand import Demand
from flurm.core.places.free import Free
from flurm.core.places.means import Means, cpus_with, deal, least_of, suffice_together
from flurm.core.records.bits import bits_of
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.record import UNLIMITED


class Capacities(dict[int, int]):
    """CPUs by node index, worked out when they are looked at, and once for nodes that are alike."""

    def __init__(self, demand: Demand, free: Free) -> None:
        self._demand, self._free = demand, free
        self._dealt = [ask for ask in demand.gres if ask.is_dealt]
        self._least = least_of(demand.gres, sockets=demand.sockets) if self._dealt else {}
        self._own_floors = dict(demand.own_floors)
        self._alike: dict[tuple[object, ...], int] = {}
        self._shares: dict[tuple[object, ...], NodeShare | None] = {}
        self.largest = free.layout.most_cores * free.layout.most_threads

    def __missing__(self, index: int) -> int:
        free = self._free
        key = free.layout.kind_of[index], free.cores[index], free.memory[index], free.granted.get(index)
        if key not in self._alike:
            self._alike[key] = offers.capacity(self._demand, self._room(index))
        cpus = self._alike[key]
        if self._own_floors and cpus < self._own_floors.get(index, 0):
            cpus = 0
        self[index] = cpus
        return cpus

    def _room(self, index: int) -> offers.Room:
        free = self._free
        stock = free.stock(index) if self._demand.gres or self._demand.whole_nodes else ()
        return offers.Room(free.layout.nodes[index], free.cores[index], free.memory[index], stock)

    def _share(self, index: int, cpus: int, counts: tuple[int, ...]) -> NodeShare | None:
        free = self._free
        key = free.layout.kind_of[index], free.cores[index], free.memory[index], free.granted.get(index), cpus, counts
        if (alike := self._shares.get(key)) is not None:
            return NodeShare(index, alike.cores, alike.held, alike.gres)
        share = self._shares[key] = offers.share(self._demand, self._room(index), cpus, counts)
        return share

    def _means(self, index: int) -> Means:
        return Means(self._free.stock(index), self[index], self._free.memory[index])

    def _devices(self, index: int, ask: Ask) -> int:
        return self._means(index).most(ask, self._least)

    def snuggest(self, nodes: int, cpus: int) -> int | None:
        """The node with the fewest CPUs that has so many; for a job with devices the first that has all."""
        free = self._free
        for ask in self._dealt:
            nodes &= free.with_gres(ask, ask.in_all)
        if self._demand.gres or self._demand.ceiling == cpus:
            return self._first(nodes, cpus)
        if free.layout.most_threads > 1:
            return min((each for each in bits_of(nodes) if self[each] >= cpus), key=self.__getitem__, default=None)
        nodes &= free.with_cores(cpus)
        for count in range(cpus + 1, self.largest + 2):
            if (fuller := nodes & ~free.with_cores(count)) and (found := self._first(fuller, cpus)) is not None:
                return found
            nodes ^= fuller
        return None

    def _first(self, nodes: int, cpus: int) -> int | None:
        while nodes:
            index = (nodes & -nodes).bit_length() - 1
            if self[index] >= cpus and self.have_the_devices((index,)):
                return index
            nodes &= nodes - 1
        return None

    def have_the_devices(self, nodes: Collection[int]) -> bool:
        """Whether they have as many together as the job asks for in all."""
        return not self._dealt or (
            all(sum(self._devices(e, ask) for e in nodes) >= ask.in_all for ask in self._dealt)
            and suffice_together(map(self._means, nodes), self._least)
        )

    def with_the_devices(self, first: dict[int, int], others: int) -> Iterator[dict[int, int]]:
        """These nodes and enough others for that: the richest of the lowest weights, then the richest of all."""
        has = {index: [self._devices(index, ask) for ask in self._dealt] for index in (*first, *bits_of(others))}
        richest = sorted(bits_of(others), key=lambda index: -sum(has[index]))
        for order in (sorted(richest, key=lambda index: self._free.layout.nodes[index].weight), richest):
            chosen, lacks = dict(first), [ask.in_all for ask in self._dealt]
            for index in (*first, *order)[: self._demand.max_nodes]:
                chosen[index] = self[index]
                lacks = [lack - count for lack, count in zip(lacks, has[index], strict=True)]
                if max(lacks) <= 0 and suffice_together(map(self._means, chosen), self._least):
                    yield chosen
                    break

    def allocation(self, chosen: dict[int, int]) -> Allocation | None:
        """Each node gives its floor, earlier ones as much as they can, but no core that later ones can spare."""
        demand, shares, layout = self._demand, [], self._free.layout
        counts, floors = self._deal_devices(chosen)
        if any(sum(own[at] for own in counts) < ask.in_all for at, ask in enumerate(demand.gres) if ask.is_dealt):
            return None
        if self._own_floors:
            floors = [max(floor, self._own_floors.get(index, 0)) for index, floor in zip(chosen, floors, strict=True)]
        if demand.is_even or demand.padded:  # tasks go to the CPUs that the job has anyway before it takes more
            level = UNLIMITED if demand.is_even else demand.padded + -demand.padded % demand.unit
            floors = _levelled(floors, [min(most, level) for most in chosen.values()], demand)
        cpus, later_floors, later_most = demand.cpus, sum(floors), sum(chosen.values())
        spares = self._spare_threads(chosen, floors) if demand.unit == 1 and layout.most_threads > 1 else {}
        later_spare = sum(spares.values())
        for (index, most), own, floor in zip(chosen.items(), counts, floors, strict=True):
            later_floors, later_most = later_floors - floor, later_most - most
            here = max(floor, min(most, cpus - later_floors))
            if later_most and spares:
                later_spare -= spares[index]
                needed, least = max(floor, cpus - later_floors - later_spare), max(floor, cpus - later_most)
                here = _in_whole_cores(here, self._threads(index), needed, least)
            here = min(most, here + -here % demand.unit)
            cpus -= here
            if (share := self._share(index, here, own)) is None:
                return None
            shares.append(share)
        shares.sort(key=lambda share: share.node)
        return Allocation(tuple(shares), demand.whole_nodes)

    def _threads(self, index: int) -> int:
        return min(self._demand.threads, self._free.layout.nodes[index].cpus_per_core)

    def _spare_threads(self, chosen: dict[int, int], floors: list[int]) -> dict[int, int]:
        """For each node how many CPUs the cores of its floor have beyond that."""
        pairs = zip(chosen.items(), floors, strict=True)
        return {index: max(0, min(most - floor, -floor % self._threads(index))) for (index, most), floor in pairs}

    def _deal_devices(self, chosen: Collection[int]) -> tuple[list[tuple[int, ...]], list[int]]:
        """For each node how many it gives for each ask (0: as that says), and the least CPUs that go with them."""
        asks, floor = self._demand.gres, self._demand.floor
        if not self._dealt:
            return [()] * len(chosen), [floor] * len(chosen)
        dealt = deal([self._means(each) for each in chosen], [self._least] * len(chosen))
        counts = [tuple(own[ask] if ask.is_dealt else 0 for ask in asks) for own in dealt]
        return counts, [max(floor, cpus_with(own)) for own in dealt]


def _in_whole_cores(cpus: int, threads: int, needed: int, least: int) -> int:
    """Of the CPUs that a node could give: no core beyond those `needed`, and no part of one unless the job would have
    less than the `least` from it. A node without hyperthreads gives all, as in Slurm."""
    if threads == 1:
        return cpus
    cpus = min(cpus, needed + -needed % threads)
    whole = cpus - cpus % threads
    return whole if whole >= least else cpus


def _levelled(floors: list[int], mosts: list[int], demand: Demand) -> list[int]:
    """The floors, raised until they have all CPUs: each further task goes to the node that has the fewest."""
    found, left = list(floors), demand.cpus - sum(floors)
    fewest = [(cpus, place) for place, cpus in enumerate(floors)]
    heapify(fewest)
    while left > 0 and fewest:
        cpus, place = heappop(fewest)
        if cpus + demand.unit <= mosts[place]:
            found[place], left = cpus + demand.unit, left - demand.unit
            heappush(fewest, (found[place], place))
    return found
