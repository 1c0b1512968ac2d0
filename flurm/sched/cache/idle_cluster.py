"""Where requests would fit if no job were running.

Every blocked job is tested in this way, to tell whether waiting can help it. The answers change only with the nodes'
configuration and availability, so they are kept between cycles.
"""

from functools import cached_property

from flurm.core.records.jobs import Allocation
from flurm.core.select.placement import Demand, FreeResources, fits_when_idle, select_nodes


class IdleCluster:
    """The usable nodes without their jobs."""

    def __init__(self, free: FreeResources) -> None:
        """Take the nodes, and the mask of the usable ones, from `free`."""
        self.layout, self.usable = free.layout, free.usable
        self._allocations: dict[tuple[Demand, int], Allocation | None] = {}
        self._fits: dict[tuple[Demand, int], bool] = {}

    @cached_property
    def free(self) -> FreeResources:
        """All resources of the nodes. They must not be modified."""
        return FreeResources.all_idle(self.layout, self.usable)

    @property
    def size(self) -> int:
        """The number of cached answers."""
        return len(self._allocations) + len(self._fits)

    def allocation_for(self, demand: Demand, candidates: int) -> Allocation | None:
        """Return the allocation that a demand would get on the usable nodes of a mask, or None."""
        if (key := (demand, candidates)) not in self._allocations:
            self._allocations[key] = select_nodes(demand, self.free, candidates)
        return self._allocations[key]

    def fits(self, demand: Demand, candidates: int) -> bool:
        """Return whether a demand would fit on the usable nodes of a mask."""
        if (result := self._fits.get(key := (demand, candidates))) is None:
            result = self._fits[key] = fits_when_idle(demand, self.layout, candidates & self.usable)
        return result
