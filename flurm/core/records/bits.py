"""Sets of nodes, cores and array tasks as integer bitmasks: bit i is the member with index i.

A mask can have any length, but FLURM's storage formats limit integers to 64 bits. Record fields therefore use the type
`Mask`, which is serialized as bytes (`flurm.core.records.encoding`).
"""

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    Mask = int
else:

    class Mask(int):
        """An integer used as a bit set. Arithmetic returns a plain int; see `coerce_mask_field`."""

        __slots__ = ()


_SMALL_MASKS = tuple(Mask(bits) for bits in range(257))
EMPTY = _SMALL_MASKS[0]
"""The empty set. A field must hold this exact object to be omitted from the encoding as a default."""


def as_mask(bits: int) -> Mask:
    """Convert an integer to a `Mask`, reusing shared instances for small values."""
    return _SMALL_MASKS[bits] if 0 <= bits <= 256 else Mask(bits)


def coerce_mask_field(record: msgspec.Struct, field: str) -> None:
    """Convert an integer field of a newly created record to a `Mask` in place.

    Call it from `__post_init__`, and only when necessary: records are created by the tens of thousands.
    """
    msgspec.structs.force_setattr(record, field, as_mask(getattr(record, field)))


def lowest_bits(mask: int, count: int) -> int:
    """Return a mask of the lowest `count` set bits, or the whole mask if it has no more."""
    if count >= mask.bit_count():
        return mask
    if count == 1:
        return mask & -mask
    rest = mask
    for _ in range(count):
        rest &= rest - 1
    return mask & ~rest


def bit_indexes(mask: int) -> list[int]:
    """Return the positions of the set bits, lowest first."""
    if mask.bit_length() > _LONG_MASK_BITS and mask.bit_count() > _MAX_SPARSE_BITS:
        return _bit_indexes_by_word(mask)
    positions = []
    while mask:
        low = mask & -mask
        positions.append(low.bit_length() - 1)
        mask ^= low
    return positions


_LONG_MASK_BITS = 256
"""Longer masks are split into words first, because each arithmetic operation copies the whole integer."""
_MAX_SPARSE_BITS = 8
"""With this few set bits, plain arithmetic is faster even for a long mask. Most jobs use one node."""


def _bit_indexes_by_word(mask: int) -> list[int]:
    """Return the positions of the set bits of a long mask, scanning 64 bits at a time."""
    data = mask.to_bytes((mask.bit_length() + 7) // 8, "little")
    positions = []
    for offset in range(0, len(data), 8):
        word = int.from_bytes(data[offset : offset + 8], "little")
        while word:
            low = word & -word
            positions.append(offset * 8 + low.bit_length() - 1)
            word ^= low
    return positions
