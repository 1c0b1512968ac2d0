"""Fast encoding of many records that differ in only a few fields.

A `RecordTemplate` divides a record's fields into fixed fields, named sets of fields that change together, and integers
that change with every record. It produces the same bytes as `protocol.codec.pack` in three stages. Each stage is
cheaper than the previous one and needs repeating only when its inputs change:

1. `encode_fixed` encodes the fixed fields of one record.
2. `combine` joins that result with the `encode_set` result for each set into a `PartialEncoding`.
3. `fill` inserts the integers into a `PartialEncoding` and returns the final bytes.

Values are not validated. One that cannot be encoded raises one of `PACK_ERRORS`; the regular codec can then report the
cause.
"""

from __future__ import annotations

import linecache
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from itertools import groupby
from operator import attrgetter, call
from struct import Struct
from struct import error as StructError
from typing import Any

from protocol import versions
from protocol.codec import pack
from protocol.encode_cache import STRING_CACHE, encode_string
from protocol.layout import SchemaError, resolve_layout
from protocol.schema import Entry, Field, If, Nested, Record, Scalar, Vector, WireType, bits, double, string, u32
from protocol.wire import encode_bits

__all__ = ["PACK_ERRORS", "EncodedChunks", "PartialEncoding", "RecordTemplate"]

EncodedChunks = tuple[bytes, ...]
PACK_ERRORS = (StructError, ValueError, AttributeError, TypeError, OverflowError)
PartialEncoding = tuple[Any, ...]
"""A record encoded except for its integer fields: a pack function, then the bytes between the integers."""

_MAX_CACHED_LAYOUTS = 1024
_SOURCE = """\
def combine(fixed, {sets}):
{joins}
    return packer({lengths}), {pieces}

def fill(encoding, {numbers}):
    return encoding[0]({packed})
"""


class RecordTemplate:
    """An encoder for one record class and version that reuses the bytes of unchanged fields.

    `sets` maps a name to fields of any type that change together. `numbers` lists integer fields, with nested ones
    written as `outer.inner`. Both may include fields that the version lacks. `condition_values` gives the fields used
    by the layout's conditions, which must be the same in all records.

    Raises SchemaError if the layout has anything but plain fields and `If` conditions.
    """

    combine: Callable[..., PartialEncoding]
    """Combine the result of `encode_fixed` with the result of `encode_set` for each set."""
    fill: Callable[..., bytes]
    """Insert the integer fields into a result of `combine` and return the encoded record."""

    def __init__(
        self,
        record: type[Record],
        version: int,
        sets: Mapping[str, Sequence[str]],
        numbers: Sequence[str],
        condition_values: Mapping[str, object],
    ) -> None:
        """Compile an encoder for `record` in `version` that re-encodes only the fields that change.

        `sets` maps a name to fields that change together. `numbers` lists the integer fields that change with every
        record, nested ones as `outer.inner`. All other fields are fixed. `condition_values` gives the fields that the
        layout's conditions test. Raises SchemaError for an unsupported layout.
        """
        inlined = {name.partition(".")[0] for name in numbers if "." in name}
        fields = list(_flatten_layout(resolve_layout(record, version), version, condition_values, inlined))
        set_refs = {name: f"{key}[{index}]" for key, names in sets.items() for index, name in enumerate(names)}
        encoders = {
            field.name: _make_encoder(field.type, version, encode_string) for field in fields if field.name in set_refs
        }
        self._set_encoders = {
            key: [encoders.get(name, _encode_omitted) for name in names] for key, names in sets.items()
        }
        fixed = [field for field in fields if field.name not in set_refs and field.name not in numbers]
        self._get_fixed_values = attrgetter(*(field.name for field in fixed))
        self._fixed_encoders = [_make_encoder(field.type, version, STRING_CACHE.__getitem__) for field in fixed]
        self._fixed_runs: list[slice] = []
        self._compile(f"<template {record.__name__} {versions.name(version)}>", fields, sets, numbers, set_refs)

    def _compile(
        self,
        filename: str,
        fields: list[Field],
        sets: Mapping[str, Sequence[str]],
        numbers: Sequence[str],
        set_refs: dict[str, str],
    ) -> None:
        """Generate `combine`, which joins pre-encoded fields, and `fill`, which inserts the `numbers`.

        `sets` names the groups of fields that change together. `set_refs` maps each of their fields to the source
        expression for its bytes.
        """
        layout, joined, packed = ">", list[str](), list[str]()
        for are_numbers, group in groupby(fields, lambda field: field.name in numbers):
            run = list(group)
            if are_numbers:
                layout += "".join(field.type.code for field in run)  # type: ignore[attr-defined]
                packed += (_variable_name(field.name) for field in run)
            else:
                layout += "%ds"
                joined.append(f"join(({', '.join(self._chunk_expressions(run, set_refs))},))")
                packed.append(f"encoding[{len(joined)}]")
        source = _SOURCE.format(
            sets=", ".join(sets),
            joins="\n".join(f"    p{index} = {expression}" for index, expression in enumerate(joined)),
            lengths=", ".join(f"len(p{index})" for index in range(len(joined))),
            pieces=", ".join(f"p{index}" for index in range(len(joined))),
            numbers=", ".join(map(_variable_name, numbers)),
            packed=", ".join(packed),
        )
        packer = lru_cache(_MAX_CACHED_LAYOUTS)(lambda *lengths: Struct(layout % lengths).pack)
        namespace = _exec_source(source, filename, join=b"".join, packer=packer)
        self.combine, self.fill = namespace["combine"], namespace["fill"]

    def encode_fixed(self, record: Record) -> EncodedChunks:
        """Encode the fields that the template treats as unchanging, as one chunk per run of adjacent ones."""
        encoded = list(map(call, self._fixed_encoders, self._get_fixed_values(record)))
        return tuple(map(b"".join, map(encoded.__getitem__, self._fixed_runs)))

    def encode_set(self, set_name: str, values: Sequence[object]) -> EncodedChunks:
        """Encode the values of a named group of fields that change together, as one chunk per field."""
        return tuple(map(call, self._set_encoders[set_name], values))

    def _chunk_expressions(self, run: list[Field], set_refs: Mapping[str, str]) -> Iterator[str]:
        """Yield the source expressions for the pre-encoded bytes of adjacent fields, in wire order.

        A changing field uses its entry in `set_refs`. Consecutive unchanging fields share one expression, and their
        range is recorded for `encode_fixed`.
        """
        for set_ref, group in groupby(run, lambda field: set_refs.get(field.name)):
            yield set_ref or f"fixed[{len(self._fixed_runs)}]"
            if set_ref is None:
                start = self._fixed_runs[-1].stop if self._fixed_runs else 0
                self._fixed_runs.append(slice(start, start + len(list(group))))


def _exec_source(source: str, filename: str, **namespace: Any) -> dict[str, Any]:
    """Execute generated source, register it for tracebacks and return its globals."""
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


def _make_encoder(wire_type: WireType, version: int, string_encoder: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Return a function that encodes one value of `wire_type`. Raises SchemaError if unsupported."""
    match wire_type:
        case Scalar(code=code):
            pack_number = Struct(">" + code).pack
            return (lambda value: pack_number(value * 1e6)) if wire_type is double else pack_number
        case Nested():
            return partial(pack, version=version)
        case Vector(of=element_type):
            pack_count, pack_element = (
                _make_encoder(u32, version, string_encoder),
                _make_encoder(element_type, version, string_encoder),
            )
            return lambda values: pack_count(len(values)) + b"".join(map(pack_element, values))
    if wire_type is string or wire_type is bits:
        return string_encoder if wire_type is string else encode_bits
    raise SchemaError(f"cannot pre-encode a Slurm record for reuse: unsupported field type {wire_type!r}")


def _encode_omitted(value: object) -> bytes:
    """Return empty bytes, as the encoder for a field that the version lacks."""
    return b""


def _variable_name(name: str) -> str:
    """Return the name of the generated code's variable for a dotted field path."""
    return "v_" + name.replace(".", "_")
