"""Fast encoding of many records that differ in only a few fields.

A `RecordTemplate` divides a record's fields into fixed fields and integers that change with every record. It produces
the same bytes as `protocol.codec.pack` in two stages:

1. `encode_fixed` encodes the fixed fields of one record into a `PartialEncoding`.
2. `fill` inserts the integers into a `PartialEncoding` and returns the final bytes.

Values are not validated. One that cannot be encoded raises one of `PACK_ERRORS`; the regular codec can then report the
cause.
"""

import linecache
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter, call
from struct import Struct
from struct import error as StructError
from typing import Any

from protocol import versions
from protocol.codec import pack
from protocol.encode_cache import STRING_CACHE
from protocol.layout import SchemaError, resolve_layout
from protocol.schema import Entry, Field, If, Nested, Record, Scalar, Vector, WireType, bits, double, string, u32
from protocol.wire import encode_bits

PACK_ERRORS = (StructError, ValueError, AttributeError, TypeError, OverflowError)
PartialEncoding = tuple[Any, ...]
"""A record encoded except for its integer fields: a pack function, then the bytes between the integers."""

_SOURCE = """\
def fill(encoding, {numbers}):
    return encoding[0]({packed})
"""


class RecordTemplate:
    """An encoder for one record class and version that reuses the bytes of unchanged fields.

    `numbers` lists the integer fields that change, with nested ones written as `outer.inner`. It may include fields
    that the version lacks. `condition_values` gives the fields used by the layout's conditions, which must be the same
    in all records.

    Raises SchemaError if the layout has anything but plain fields and `If` conditions.
    """

    fill: Callable[..., bytes]
    """Insert the integer fields into a result of `encode_fixed` and return the encoded record."""

    def __init__(
        self, record: type[Record], version: int, numbers: Sequence[str], condition_values: Mapping[str, object]
    ) -> None:
        """Compile an encoder for `record` in `version` that re-encodes only the fields in `numbers`."""
        inlined = {name.partition(".")[0] for name in numbers if "." in name}
        fields = list(_flatten_layout(resolve_layout(record, version), version, condition_values, inlined))
        fixed = [field for field in fields if field.name not in numbers]
        self._get_fixed_values = attrgetter(*(field.name for field in fixed))
        self._fixed_encoders = [_make_encoder(field.type, version) for field in fixed]
        self._fixed_runs: list[slice] = []
        self._format, packed = ">", list[str]()
        for are_numbers, group in groupby(fields, lambda field: field.name in numbers):
            run = list(group)
            if are_numbers:
                self._format += "".join(field.type.code for field in run)
                packed += (_variable_name(field.name) for field in run)
            else:
                start = self._fixed_runs[-1].stop if self._fixed_runs else 0
                self._fixed_runs.append(slice(start, start + len(run)))
                self._format += "%ds"
                packed.append(f"encoding[{len(self._fixed_runs)}]")
        source = _SOURCE.format(numbers=", ".join(map(_variable_name, numbers)), packed=", ".join(packed))
        self.fill = _exec_source(source, f"<template {record.__name__} {versions.name(version)}>")["fill"]

    def encode_fixed(self, record: Record) -> PartialEncoding:
        """Encode the fields that the template treats as unchanging."""
        encoded = list(map(call, self._fixed_encoders, self._get_fixed_values(record)))
        runs = [b"".join(encoded[run]) for run in self._fixed_runs]
        return Struct(self._format % tuple(map(len, runs))).pack, *runs


def _exec_source(source: str, filename: str) -> dict[str, Any]:
    """Execute generated source, register it for tracebacks and return its globals."""
    namespace: dict[str, Any] = {}
    linecache.cache[filename] = (len(source), None, source.splitlines(keepends=True), filename)
    exec(compile(source, filename, "exec"), namespace)  # noqa: S102  # generated from our own tables
    return namespace


def _flatten_layout(
    entries: tuple[Entry, ...], version: int, condition_values: Mapping[str, object], inlined: set[str]
) -> Iterator[Field]:
    """Yield a layout's fields, with conditions evaluated and the nested records in `inlined` expanded."""
    for entry in entries:
        match entry:
            case If(condition, then, otherwise):
                is_true = eval(condition, {}, condition_values)  # noqa: S307 from the tables
                yield from _flatten_layout(then if is_true else otherwise, version, condition_values, inlined)
            case Field(name, Nested(record)) if name in inlined:
                inner = _flatten_layout(resolve_layout(record, version), version, {}, set())
                yield from (Field(f"{name}.{field.name}", field.type) for field in inner)
            case Field():
                yield entry
            case _:
                raise SchemaError(f"cannot pre-encode a Slurm record for reuse: unsupported field {entry!r}")


def _make_encoder(wire_type: WireType, version: int) -> Callable[[Any], bytes]:
    """Return a function that encodes one value of `wire_type`. Raises SchemaError if unsupported."""
    match wire_type:
        case Scalar(code=code):
            pack_number = Struct(">" + code).pack
            return (lambda value: pack_number(value * 1e6)) if wire_type is double else pack_number
        case Nested():
            return partial(pack, version=version)
        case Vector(of=element_type):
            pack_count, pack_element = _make_encoder(u32, version), _make_encoder(element_type, version)
            return lambda values: pack_count(len(values)) + b"".join(map(pack_element, values))
    if wire_type is string or wire_type is bits:
        return STRING_CACHE.__getitem__ if wire_type is string else encode_bits
    raise SchemaError(f"cannot pre-encode a Slurm record for reuse: unsupported field type {wire_type!r}")


def _variable_name(name: str) -> str:
    """Return the name of the generated code's variable for a dotted field path."""
    return "v_" + name.replace(".", "_")
