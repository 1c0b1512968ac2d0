"""Formatting of numeric wire fields with their symbolic names, sentinels and units.

`Field.means` refers to one of three kinds of enum:

- An IntEnum has one name per value.
- An IntFlag has one name per set bit, or one for the whole value.
- An enum in `COMPOSED` has an IntEnum in the low bits and flags above it, like job and node states.

The sentinels for "unset" and "unlimited" (NO_VAL, INFINITE) depend only on the field's width. An enum member with the
same value takes precedence.
"""

from datetime import UTC, datetime
from enum import Enum, Flag

from protocol.constants import COMPOSED, MEM_PER_CPU, NICE_OFFSET
from protocol.schema import Scalar

_SENTINELS = {
    0xFE: "NO_VAL8",
    0xFF: "INFINITE8",
    0xFFFE: "NO_VAL16",
    0xFFFF: "INFINITE16",
    0xFFFFFFFE: "NO_VAL",
    0xFFFFFFFF: "INFINITE",
    0xFFFFFFFFFFFFFFFD: "NO_CONSUME_VAL64",
    0xFFFFFFFFFFFFFFFE: "NO_VAL64",
    0xFFFFFFFFFFFFFFFF: "INFINITE64",
}
_SENTINELS_BY_WIDTH = {
    width: {value: name for value, name in _SENTINELS.items() if (1 << 8 * width) - 3 <= value < 1 << 8 * width}
    for width in (1, 2, 4, 8)
}
_NICE_UNIT = "over NICE_OFFSET"
"""The unit of signed values that are sent as unsigned by adding NICE_OFFSET."""
_NO_TIME = 0xFFFFFFFE


def sentinel_name(value: int, width: int) -> str | None:
    """Return the name of `value` if it is a sentinel such as NO_VAL in a `width`-byte field, or None."""
    return _SENTINELS_BY_WIDTH.get(width, {}).get(value)


def decode_enum_names(enum_type: type[Enum], value: int) -> tuple[list[str], int]:
    """Return (the enum or flag names in `value`, the bits that have no name)."""
    if enum_type in COMPOSED:
        flags, base_mask = COMPOSED[enum_type]
        names, unnamed = decode_enum_names(flags, value & ~base_mask)
        member = _member_name(enum_type, value & base_mask)
        return ([member] if member else []) + names, unnamed | (0 if member else value & base_mask)
    if not issubclass(enum_type, Flag):
        member = _member_name(enum_type, value)
        return ([member], 0) if member else ([], value)
    exact_name = _member_name(enum_type, value)
    if exact_name or not value:
        return [exact_name] if exact_name else [], 0
    names, remaining = [], value
    for flag in enum_type:
        if flag.value & (flag.value - 1) == 0 and value & flag.value:
            names.append(flag.name or str(flag.value))
            remaining &= ~flag.value
    return names, remaining


def format_enum_value(enum_type: type[Enum], value: int) -> str:
    """Join the names in `value` with "|", adding unnamed bits in hex. Return "" if it has no names."""
    names, unnamed = decode_enum_names(enum_type, value)
    return "|".join([*names, *([f"{unnamed:#x}"] if unnamed and names else [])])


def format_scalar(value: float, wire_type: Scalar, enum_type: type[Enum] | None = None, unit: str = "") -> str:
    """Format a scalar for display: `RUNNING (1)`, `60 min` or `2026-01-02T03:04:05Z (1767323045)`."""
    if wire_type.name == "boolean":
        return "true" if value else "false"
    if wire_type.name == "double":
        return f"{value:g}{f' {unit}' if unit else ''}"
    assert isinstance(value, int)
    if wire_type.name == "epoch":
        return format_epoch(value)
    name = format_enum_value(enum_type, value) if enum_type is not None else ""
    if name:
        return f"{name} ({_format_number(enum_type, value)})"
    sentinel = sentinel_name(value, wire_type.width)
    if sentinel:
        return f"{sentinel} ({value:#x})"
    if unit == "MiB" and wire_type.width == 8 and value & MEM_PER_CPU:
        return f"{value & ~MEM_PER_CPU} MiB per CPU"
    if unit == _NICE_UNIT:
        return f"{value - NICE_OFFSET:+} ({value:#x})"
    text = _format_number(enum_type, value)
    return f"{text} {unit}" if unit else text


def format_epoch(value: int) -> str:
    """Format a Unix time as a UTC date plus the raw value. Sentinels and invalid times get no date."""
    if value == _NO_TIME:
        return f"NO_VAL ({value:#x})"
    if value <= 0 or value >= 1 << 35:
        return str(value)
    return f"{datetime.fromtimestamp(value, UTC):%Y-%m-%dT%H:%M:%SZ} ({value})"


def _member_name(enum_type: type[Enum], value: int) -> str | None:
    """Return the name of the enum member with exactly this value, or None."""
    member = enum_type._value2member_map_.get(value)
    return None if member is None else member.name


def _format_number(enum_type: type[Enum] | None, value: int) -> str:
    """Format a value in hexadecimal if it holds flags, and in decimal otherwise."""
    return (
        f"{value:#x}"
        if value and enum_type is not None and (issubclass(enum_type, Flag) or enum_type in COMPOSED)
        else str(value)
    )


def list_enum_members(enum_type: type[Enum]) -> list[str]:
    """Return "NAME value" for each member of a protocol enum, with flags in hex.

    If the enum shares its integer with flags, as job and node states do, those flags follow.
    """
    is_flag = issubclass(enum_type, Flag)
    names = [
        f"{name} {member.value:#x}" if is_flag else f"{name} {member.value}"
        for name, member in enum_type.__members__.items()
    ]
    return names + (list_enum_members(COMPOSED[enum_type][0]) if enum_type in COMPOSED else [])
