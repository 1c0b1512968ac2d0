"""Formats sizes for sacct and sstat: in an automatic unit, the one from `--units`, or unconverted (`--noconvert`)."""

from flurm.client import formatting

AUTO_UNIT = "fitting"
NO_CONVERT = "as kept"
_UNITS = ("", "K", "M", "G", "T", "P")


def parse_display_unit(text: str | None, *, converts: bool) -> str:
    """Return the unit in which to show sizes: the letter from --units, or else `AUTO_UNIT`.

    Returns `NO_CONVERT` if `converts` is false (--noconvert). Raises ValueError for an unknown unit.
    """
    if text is not None and text[:1].upper() not in _UNITS[1:]:
        raise ValueError(f"Invalid unit type '{text}'; valid units are {', '.join(_UNITS[1:])}")
    return NO_CONVERT if not converts else text[0].upper() if text else AUTO_UNIT


def format_size(value: int, unit: str, display_unit: str) -> str:
    """Format a size that is measured in `unit` ("" for bytes, "K", "M", ...) in `display_unit`.

    `display_unit` is a unit letter, `AUTO_UNIT` for the largest unit that fits, or `NO_CONVERT` to keep `unit`.
    """
    if display_unit == AUTO_UNIT or not value:
        return formatting.format_quantity(value, unit)
    if display_unit == NO_CONVERT:
        return f"{value}{unit}"
    converted = value * 1024.0 ** (_UNITS.index(unit) - _UNITS.index(display_unit))
    return f"{converted:.{0 if converted.is_integer() else 2}f}{display_unit}"
