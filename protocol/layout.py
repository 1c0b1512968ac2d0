"""Resolution of a record's WIRE table for one protocol version, and queries on layouts."""

from collections.abc import Iterator

from protocol import versions
from protocol.schema import (
    Array,
    Body,
    Chain,
    Entry,
    Field,
    If,
    Nested,
    Record,
    Repeat,
    Scalar,
    Simple,
    Switch,
    Tail,
    Versioned,
    WireType,
)


class SchemaError(Exception):
    """A protocol record's field layout (`WIRE`) is inconsistent with itself or with its class."""


def resolve_layout(record: type[Record], version: int) -> tuple[Entry, ...]:
    """Return the wire fields and conditionals of a record in one protocol version, in wire order.

    They come from the record's `WIRE` table, without their version bounds.
    """
    return _resolve_entries(record.WIRE, version)


def minimum_size(wire_type: WireType, version: int) -> int:
    """Return the minimum encoded size of a wire type in bytes, for validating counts before allocating."""
    match wire_type:
        case Scalar(width=width):
            return width
        case Nested(record=record):
            return sum(_minimum_entry_size(entry, version) for entry in resolve_layout(record, version))
        case Simple(name="addr"):
            return 2
        case Simple(name="rest" | "token") | Repeat() | Chain() | Body() | Versioned() | Tail():
            return 0
        case Array(count=count):
            return count.width
        case _:
            return 4


def iter_field_names(entries: tuple[Entry, ...]) -> Iterator[str]:
    """Yield the field names of a layout in order. A name shared by alternative branches is yielded once."""
    for entry in entries:
        match entry:
            case Field(name):
                yield name
            case If(_, then, otherwise):
                yield from dict.fromkeys((*iter_field_names(then), *iter_field_names(otherwise)))
            case Switch(_, cases):
                yield from dict.fromkeys(name for _, then in cases for name in iter_field_names(then))


def iter_fields(entries: tuple[Entry, ...]) -> Iterator[Field]:
    """Yield all fields of a layout, including those of every conditional branch."""
    for entry in entries:
        match entry:
            case Field():
                yield entry
            case If(_, then, otherwise):
                yield from iter_fields((*then, *otherwise))
            case Switch(_, cases):
                for _, then in cases:
                    yield from iter_fields(then)


def _resolve_entries(entries: tuple[Entry, ...], version: int) -> tuple[Entry, ...]:
    """Recursively drop the layout entries that do not exist in `version`."""
    resolved: list[Entry] = []
    for entry in entries:
        if not is_in_version_range(entry.since, entry.until, version):
            continue
        match entry:
            case If(condition, then, otherwise):
                resolved.append(If(condition, _resolve_entries(then, version), _resolve_entries(otherwise, version)))
            case Switch(field, cases):
                resolved.append(
                    Switch(field, tuple((values, _resolve_entries(then, version)) for values, then in cases))
                )
            case Field(name, wire_type, means=means, unit=unit):
                resolved.append(Field(name, wire_type, means=means, unit=unit))
    return tuple(resolved)


def is_in_version_range(since: str | None, until: str | None, version: int) -> bool:
    """Return whether a protocol version lies within two inclusive release names. None means no bound."""
    if since is not None and version < versions.by_name(since):
        return False
    return until is None or version <= versions.by_name(until)


def _minimum_entry_size(entry: Entry, version: int) -> int:
    """Return the minimum encoded size of a layout entry in bytes. Conditional entries count as 0."""
    return minimum_size(entry.type, version) if isinstance(entry, Field) else 0
