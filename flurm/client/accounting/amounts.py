"""Sizes of sacct and sstat: in the unit that fits, in that of `--units`, or with `--noconvert` as they are kept."""

from __future__ import annotations

from flurm.client import texts

__all__ = ["FITTING", "amount", "unit_named"]

FITTING = "fitting"
AS_KEPT = "as kept"
_UNITS = ("", "K", "M", "G", "T", "P")


def unit_named(word: str | None, *, converts: bool) -> str:
    """What `amount` takes as `wanted`. Raises ValueError."""
    if word is not None and word[:1].upper() not in _UNITS[1:]:
        raise ValueError(f"Invalid unit type '{word}'; valid units are {', '.join(_UNITS[1:])}")
    return AS_KEPT if not converts else word[0].upper() if word else FITTING


def amount(value: int, unit: str, wanted: str) -> str:
    """`unit` is the one that the value has."""
    if wanted == FITTING or not value:
        return texts.amount(value, unit)
    if wanted == AS_KEPT:
        return f"{value}{unit}"
    converted = value * 1024.0 ** (_UNITS.index(unit) - _UNITS.index(wanted))
    return f"{converted:.{0 if converted.is_integer() else 2}f}{wanted}"
