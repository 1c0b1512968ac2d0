"""Limits on what one job has of each node. Placement keeps to them by not seeing what a node has beyond them."""

from typing import NamedTuple

from flurm.core.places.asks import Ask
from flurm.core.places.free import Free
from flurm.core.records.bits import bits_of
from flurm.core.records.gres import Devices, Grants
from flurm.core.records.record import UNLIMITED


class Caps(NamedTuple):
    """The most of a node's memory, and of devices: each as an ask for so many `per_node`."""

    memory_mib: int = UNLIMITED
    gres: tuple[Ask, ...] = ()

    def of(self, free: Free, nodes: int, asks: tuple[Ask, ...]) -> Free:
        """What there is on these nodes for a job with these asks."""
        less = free.copy()
        for node in bits_of(nodes & free.usable):
            less.put(node, free.cores[node], min(free.memory[node], self.memory_mib))
            for cap in self.gres:
                if surplus := _surplus(less.stock(node), cap, asks):
                    less.grant(node, surplus)
        return less


def _surplus(stock: Devices, cap: Ask, asks: tuple[Ask, ...]) -> Grants:
    """What is there beyond the cap, of what the job has a use for."""
    room, found = cap.per_node, []
    for device in stock:
        if cap.matches(device) and any(ask.matches(device) for ask in asks):
            found += [device.grant(device.count - room)] if device.count > room else []
            room = max(0, room - device.count)
    return tuple(found)
