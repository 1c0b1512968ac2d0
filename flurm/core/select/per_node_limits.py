"""Per-node limits for a single job, enforced by hiding the excess resources from node selection."""

from typing import NamedTuple

from flurm.core.records.bits import bit_indexes
from flurm.core.records.gres import Devices, Grants
from flurm.core.records.record import UNLIMITED
from flurm.core.select.free_resources import FreeResources
from flurm.core.select.gres_request import GresRequest


class NodeCaps(NamedTuple):
    """The most memory and GRES that a job may use on one node. Each GRES cap is a `per_node` count."""

    memory_mib: int = UNLIMITED
    gres: tuple[GresRequest, ...] = ()

    def apply(self, free: FreeResources, nodes: int, requests: tuple[GresRequest, ...]) -> FreeResources:
        """Return a copy of `free` without the resources of these nodes that exceed the caps."""
        capped = free.copy()
        for node in bit_indexes(nodes & free.usable):
            capped.set_node(node, free.cores[node], min(free.memory[node], self.memory_mib))
            for cap in self.gres:
                if surplus := _surplus(capped.devices_on(node), cap, requests):
                    capped.grant(node, surplus)
        return capped


def _surplus(available: Devices, cap: GresRequest, requests: tuple[GresRequest, ...]) -> Grants:
    """Return the amounts of requested GRES that a node has free beyond a job's per-node limit `cap`."""
    remaining, surplus = cap.per_node, []
    for device in available:
        if cap.matches(device) and any(request.matches(device) for request in requests):
            surplus += [device.grant(device.count - remaining)] if device.count > remaining else []
            remaining = max(0, remaining - device.count)
    return tuple(surplus)
