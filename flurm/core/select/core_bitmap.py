"""A cluster-wide core bitmap in one integer, for fast unions and counts across nodes."""

from collections.abc import Iterable

from flurm.core.records.jobs import Allocation
from flurm.core.select.free_resources import FreeResources, NodeLayout


class FreeCoreBitmap:
    """The free cores of a set of nodes as one bitmap, which grows as jobs release cores."""

    def __init__(self, free: FreeResources, nodes: int) -> None:
        """Pack the free cores of the usable nodes in the mask `nodes` into one integer."""
        self._nodes, size = nodes & free.usable, _bytes_per_node(free.layout)
        node_digits = f"{self._nodes:0{len(free.cores)}b}"[::-1]
        rows = [cores if digit == "1" else 0 for cores, digit in zip(free.cores, node_digits, strict=True)]
        self._bits = int.from_bytes(b"".join([cores.to_bytes(size, "little") for cores in rows]), "little")

    def add_released(self, free: FreeResources, released: Iterable[Allocation]) -> None:
        """Update the bitmap for allocations that have been released into `free`."""
        width = 8 * _bytes_per_node(free.layout)
        for allocation in released:
            for share in allocation.shares:
                if self._nodes >> share.node & 1:
                    self._bits |= free.cores[share.node] << share.node * width

    def count_excluding(self, taken: Iterable[int]) -> int:
        """Return the number of free cores that are in none of the `taken` bitmaps."""
        union = 0
        for bits in taken:
            union |= bits
        return ((self._bits | union) ^ union).bit_count()


def core_bitmap_of(allocation: Allocation, layout: NodeLayout) -> int:
    """Return an allocation's cores as a cluster-wide bitmap."""
    width = 8 * _bytes_per_node(layout)
    return sum(share.cores << share.node * width for share in allocation.shares)


def _bytes_per_node(layout: NodeLayout) -> int:
    """Return how many bytes each node takes in a cluster-wide core bitmap: enough for the largest."""
    return -(-layout.max_cores // 8)
