"""Descriptions of the wire layout of a message or nested record, as text and as plain data.

Messages are looked up by name or number, and records by class name. A field's bounds are the releases that have it at
that position. A field without bounds is in every release.
"""

import difflib
import linecache
from collections.abc import Iterator

import msgspec

from protocol import versions
from protocol.codec import message_name
from protocol.compiler import get_codec
from protocol.constants import MESSAGE_BOUNDS, DbdMessageType, MessageType
from protocol.layout import is_in_version_range
from protocol.schema import (
    BODIES,
    Array,
    Body,
    Chain,
    Entry,
    Field,
    If,
    ListOf,
    Nested,
    Record,
    Repeat,
    Scalar,
    Simple,
    Switch,
    Vector,
    Versioned,
    WireType,
)

_NAMES: dict[str, int] = {
    name: int(member) for enum in (DbdMessageType, MessageType) for name, member in enum.__members__.items()
}


class UnknownSchemaError(Exception):
    """No Slurm protocol message or record has this name. `suggestions` lists the closest names."""

    def __init__(self, name: str, suggestions: list[str]) -> None:
        """Build the error for an unknown message or record `name`, offering similar names if any."""
        self.suggestions = suggestions
        hint = f"; did you mean {', '.join(suggestions)}?" if suggestions else ""
        super().__init__(f"unknown message or record type {name!r}{hint}")


class SchemaInfo(msgspec.Struct, frozen=True):
    """A Slurm message type and its body's record class, or a standalone record if `number` is None.

    `record` is None if the body is empty or its layout is unknown. `known` distinguishes the two cases.
    """

    name: str
    number: int | None
    record: type[Record] | None
    known: bool = True

    @property
    def bounds(self) -> tuple[int, int]:
        """The first and last releases in which the message exists."""
        return MESSAGE_BOUNDS.get(self.number or -1, (versions.OLDEST, versions.NEWEST))


class LayoutRow(msgspec.Struct, frozen=True):
    """A row in the description of a record's wire layout: a field, or a condition if `type` is empty.

    A condition applies to the deeper rows that follow. `since` and `until` are the first and last Slurm releases that
    have the row.
    """

    depth: int
    name: str
    type: str = ""
    since: str | None = None
    until: str | None = None
    means: str = ""
    unit: str = ""

    @property
    def bounds(self) -> str:
        """The release range as text, or an empty string for all releases."""
        if self.since == self.until:
            return self.since or ""
        return f"{self.since or ''}..{self.until or ''}"


def find_schema(name: str) -> SchemaInfo:
    """Look up a message or record by number or case-insensitive name. Raises UnknownSchemaError."""
    if name.isdecimal():
        number = int(name)
        if message_name(number) == name and number not in BODIES:
            raise UnknownSchemaError(name, [])
        return _message_schema(number)
    for candidate, number in _NAMES.items():
        if candidate == name.upper():
            return _message_schema(number)
    records = {record.__name__: record for record in _all_subclasses(Record)}
    for candidate, record in records.items():
        if candidate.lower() == name.lower():
            return SchemaInfo(candidate, None, record)
    lower = {candidate.lower(): candidate for candidate in (*_NAMES, *records)}
    suggestions = difflib.get_close_matches(name.lower(), lower, n=5, cutoff=0.5)
    raise UnknownSchemaError(name, [lower[match] for match in suggestions])


def layout_rows(record: type[Record], version: int | None) -> list[LayoutRow]:
    """Return a record's layout in `version`, or in all releases if it is None."""
    return list(_walk_entries(record.WIRE, version, 0))


def codec_sources(record: type[Record], version: int) -> dict[str, str]:
    """Return the source code of a record's generated "unpack" and "pack" functions."""
    codec = get_codec(record, version)
    functions = {"unpack": codec.unpack, "pack": codec.pack}
    return {verb: "".join(linecache.getlines(function.__code__.co_filename)) for verb, function in functions.items()}


def format_wire_type(wire_type: WireType) -> str:
    """Format a wire type as it is written in a schema table."""
    match wire_type:
        case Scalar(name=name) | Simple(name=name):
            return name
        case Nested(record=record):
            return record.__name__
        case Vector(of=inner):
            return f"vector({format_wire_type(inner)})"
        case ListOf(of=inner):
            return f"list_of({format_wire_type(inner)})"
        case Array(of=inner, count=count):
            return f"array({format_wire_type(inner)}, {count.name})"
        case Repeat(of=inner, count=count_text, absent=bitmap):
            absent = f", absent where {bitmap} is set" if bitmap else ""
            return f"repeat({format_wire_type(inner)}, {count_text}{absent})"
        case Versioned(record=record, version_field=field):
            return f"{record.__name__} in {field}"
        case Chain(record=record, flag=flag):
            return f"chain({record.__name__}, {flag})"
        case Body(type_field=type_field):
            return f"body of {type_field}"
    element = getattr(wire_type, "of", None)
    return (
        f"{type(wire_type).__name__.lower()}({format_wire_type(element)})"
        if isinstance(element, WireType)
        else repr(wire_type)
    )


def _message_schema(number: int) -> SchemaInfo:
    """Return the name and body record class of the Slurm message type with this number."""
    return SchemaInfo(message_name(number), number, BODIES.get(number), number in BODIES)


def _all_subclasses(base: type[Record]) -> Iterator[type[Record]]:
    """Yield the direct and indirect subclasses of `base`."""
    for record in base.__subclasses__():
        yield record
        yield from _all_subclasses(record)


def _walk_entries(entries: tuple[Entry, ...], version: int | None, depth: int) -> Iterator[LayoutRow]:
    """Flatten a record's wire schema into rows for `version`, or for all releases if it is None.

    The fields under a condition are one level deeper than `depth`.
    """
    for entry in entries:
        since, until = entry.since, entry.until
        if version is not None and not is_in_version_range(since, until, version):
            continue
        match entry:
            case Field(name, wire_type, means=means, unit=unit):
                yield LayoutRow(
                    depth, name, format_wire_type(wire_type), since, until, means.__name__ if means else "", unit
                )
            case If(condition, branch, otherwise):
                yield LayoutRow(depth, f"if {condition}:", "", since, until)
                yield from _walk_entries(branch, version, depth + 1)
                if otherwise:
                    yield LayoutRow(depth, "else:")
                    yield from _walk_entries(otherwise, version, depth + 1)
            case Switch(field, cases):
                for values, branch in cases:
                    yield LayoutRow(depth, f"if {field} is {' or '.join(map(str, values))}:", "", since, until)
                    yield from _walk_entries(branch, version, depth + 1)
