"""Sets of nodes, of cores and of array tasks as whole numbers: bit i is the member with index i.

They have as many bits as there are members, and no format that FLURM writes has numbers of more than 64. So a field of
a record that holds one is a `Mask`, and a `Mask` is bytes wherever it is written down (`flurm.core.records.encoding`).
"""

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    Mask = int
else:

    class Mask(int):
        """A number that is a set. Whoever works one out from others gets an int, which `keep_mask` makes a Mask."""

        __slots__ = ()


_SMALL = tuple(Mask(bits) for bits in range(257))
EMPTY = _SMALL[0]
"""The empty set; a field that is left out of what is written down has this very one as its default."""


def as_mask(bits: int) -> Mask:
    """The set as records hold it: small ones are shared."""
    return _SMALL[bits] if 0 <= bits <= 256 else Mask(bits)


def keep_mask(record: msgspec.Struct, field: str) -> None:
    """Make a mask of the plain number that a new record was given.

    Its `__post_init__` calls this, and only where it has to: records are made by the ten thousand.
    """
    msgspec.structs.force_setattr(record, field, as_mask(getattr(record, field)))


def lowest(mask: int, count: int) -> int:
    """The lowest `count` set bits, or all where there are no more."""
    if count >= mask.bit_count():
        return mask
    if count == 1:
        return mask & -mask
    rest = mask
    for _ in range(count):
        rest &= rest - 1
    return mask & ~rest


def bits_of(mask: int) -> list[int]:
    """Positions of the set bits, lowest first."""
    if mask.bit_length() > _LONG and mask.bit_count() > _FEW:
        return _bits_of_long(mask)
    found = []
    while mask:
        low = mask & -mask
        found.append(low.bit_length() - 1)
        mask ^= low
    return found


_LONG = 256
"""Bits from which on it pays to take a number apart: each step of arithmetic on it copies all of it."""
_FEW = 8
"""So many members are found sooner by arithmetic all the same: most jobs have one node, of however many."""


def _bits_of_long(mask: int) -> list[int]:
    data = mask.to_bytes((mask.bit_length() + 7) // 8, "little")
    found = []
    for place in range(0, len(data), 8):
        word = int.from_bytes(data[place : place + 8], "little")
        while word:
            low = word & -word
            found.append(place * 8 + low.bit_length() - 1)
            word ^= low
    return found
