"""Devices come with CPUs and memory (--cpus-per-gpu, --mem-per-gpu), on which all asks of a job or a step draw.

A node gives at least one device for every ask. What it has beyond that for one ask depends on what the others take.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from flurm.core.places import devices
from flurm.core.places.asks import Ask
from flurm.core.records.gres import Devices

Counts = dict[Ask, int]
"""How many devices for each ask."""


class Means(NamedTuple):
    """What a node has for devices and for what comes with them."""

    stock: Devices
    cpus: int
    memory_mib: int

    def most(self, ask: Ask, taken: Counts) -> int:
        """How many it has for an ask, beside those that are `taken` for the others."""
        there = devices.most(self.stock, ask)
        if not (ask.cpus_each or ask.memory_each_mib):
            return there
        others = taken | {ask: 0}
        cpus, memory_mib = self.cpus - cpus_with(others), self.memory_mib - memory_with(others)
        pairs = (cpus, ask.cpus_each), (memory_mib, ask.memory_each_mib)
        return max(0, min(there, *(left // each for left, each in pairs if each)))

    def tasks(self, asks: Sequence[Ask], most: int, sockets: int = 1) -> int:
        """For how many tasks, of so many at most, it has the devices."""

        def lacks(tasks: int) -> bool:
            taken = least_of(asks, tasks, sockets)
            return any(self.most(ask, taken) < count for ask, count in taken.items())

        return bisect_left(range(1, most), True, key=lacks) if asks and lacks(most) else most


def least_of(asks: Iterable[Ask], tasks: int = 1, sockets: int = 1) -> Counts:
    """What a node with so many tasks gives at least."""
    return {ask: ask.on_a_node(tasks, sockets) for ask in asks}


def cpus_with(counts: Counts) -> int:
    """The CPUs that come with them."""
    return sum(count * ask.cpus_each for ask, count in counts.items())


def memory_with(counts: Counts) -> int:
    """The MiB that come with them."""
    return sum(count * ask.memory_each_mib for ask, count in counts.items())


def deal(nodes: Sequence[Means], least: Sequence[Counts]) -> list[Counts]:
    """What each node gives: its `least`, and more of what is asked for in all, as far as it can. The ask with the
    fewest devices to spare chooses first."""
    counts, asks = [dict(each) for each in least], [ask for ask in least[0] if ask.is_dealt]

    def rooms(ask: Ask) -> list[int]:
        return [node.most(ask, taken) for node, taken in zip(nodes, counts, strict=True)]

    if len(asks) > 1:
        asks.sort(key=lambda ask: sum(rooms(ask)) - ask.in_all)
    for ask in asks:
        for taken, count in zip(counts, devices.dealt(ask.in_all, rooms(ask)), strict=True):
            taken[ask] = count
    return counts


def suffice_together(nodes: Iterable[Means], least: Counts) -> bool:
    """Whether nodes that have enough for each ask by itself have it for all at once."""
    rivals = [ask for ask in least if ask.is_dealt and (ask.cpus_each or ask.memory_each_mib)]
    if len(rivals) < 2:
        return True
    nodes = list(nodes)
    counts = deal(nodes, [least] * len(nodes))
    return all(sum(each[ask] for each in counts) >= ask.in_all for ask in rivals)
