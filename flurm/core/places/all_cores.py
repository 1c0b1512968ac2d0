"""The cores of all nodes as the bits of one number, node after node: sets of them are joined and counted at once."""

from collections.abc import Iterable

from flurm.core.places.free import Free, Layout
from flurm.core.records.jobs import Allocation


class AllCores:
    """Those that are free on some nodes, while more and more come back."""

    def __init__(self, free: Free, nodes: int) -> None:
        self._nodes, size = nodes & free.usable, _bytes_of_a_node(free.layout)
        is_in = f"{self._nodes:0{len(free.cores)}b}"[::-1]
        rows = [cores if digit == "1" else 0 for cores, digit in zip(free.cores, is_in, strict=True)]
        self._bits = int.from_bytes(b"".join([cores.to_bytes(size, "little") for cores in rows]), "little")

    def note(self, free: Free, given: Iterable[Allocation]) -> None:
        """These have been given back to it."""
        width = 8 * _bytes_of_a_node(free.layout)
        for allocation in given:
            for share in allocation.shares:
                if self._nodes >> share.node & 1:
                    self._bits |= free.cores[share.node] << share.node * width

    def count_but(self, taken: Iterable[int]) -> int:
        """How many are in none of these sets."""
        every = 0
        for bits in taken:
            every |= bits
        return ((self._bits | every) ^ every).bit_count()


def as_bits(allocation: Allocation, layout: Layout) -> int:
    """Its cores as such a set."""
    width = 8 * _bytes_of_a_node(layout)
    return sum(share.cores << share.node * width for share in allocation.shares)


def _bytes_of_a_node(layout: Layout) -> int:
    return -(-layout.most_cores // 8)
