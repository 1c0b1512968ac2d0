"""A cluster as bytes and back: what snapshots hold.

What there is to write follows from `Cluster` itself: its plain fields, then its tables, some hundred rows at a time.
(Whoever encodes a hundred thousand jobs in one go keeps every other thread of the interpreter, heartbeats among them,
waiting for it.) Indexes are left out, and made anew when it is read.

    magic            8 bytes
    part, ...        length (4 bytes, big endian), msgpack of [table, rows]; rows are pairs of key and record. The first
                     part has no table's name, and holds the plain fields by theirs

How releases read what others have written: docs/decisions/012-stored-data-compatibility.md.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any, get_args, get_origin, get_type_hints

import msgspec
from immutables import Map

from flurm.core import first_release, machine
from flurm.core.records import encoding
from flurm.core.records.cluster import Cluster
from flurm.core.records.record import is_index
from flurm.core.records.stored_jobs import JobReader
from flurm.core.records.tables import reindexed

MAGIC = b"FLURM-3\n"
ROWS_IN_A_PART = 500
_LENGTH = struct.Struct(">I")

WRITTEN = {name: kind for name, kind in get_type_hints(Cluster, include_extras=True).items() if not is_index(kind)}
"""Every field of a cluster that is written down, with its type."""
TABLES = {name: kind for name, kind in WRITTEN.items() if get_origin(kind) is Map}
"""Those of them that are tables."""


class _Part(msgspec.Struct, array_like=True):
    table: str
    rows: Any


class _Read(msgspec.Struct, array_like=True):
    table: str
    rows: msgspec.Raw


class _Version(msgspec.Struct):
    """What is read first: a state of a version that this release does not know may hold anything else."""

    machine_version: int = 1


_Plain = msgspec.defstruct(
    "_Plain",
    [(each.name, WRITTEN[each.name], each.default) for each in msgspec.structs.fields(Cluster)
     if each.name in WRITTEN and each.name not in TABLES],
    omit_defaults=True,
    forbid_unknown_fields=True,
)  # fmt: skip
"""The fields of a cluster that are no tables."""

_encoder = encoding.encoder()
_parts = msgspec.msgpack.Decoder(_Read)
_versions = msgspec.msgpack.Decoder(_Version)
_plain: msgspec.msgpack.Decoder[Any] = encoding.decoder(_Plain)
_rows: dict[str, msgspec.msgpack.Decoder[Any]] = {
    name: encoding.decoder(list[tuple[get_args(kind)]])  # type: ignore[misc]
    for name, kind in TABLES.items()
}


def dump(cluster: Cluster) -> bytes:
    """The bytes of a cluster. Equal clusters give equal bytes."""
    return b"".join(parts(cluster))


def parts(cluster: Cluster) -> Iterator[bytes]:
    """The same in pieces, none of which takes long to make."""
    yield MAGIC
    yield _part("", _Plain(**{name: getattr(cluster, name) for name in _Plain.__struct_fields__}))
    for name in TABLES:
        table = getattr(cluster, name)
        keys = sorted(table)
        for first in range(0, len(keys), ROWS_IN_A_PART):
            yield _part(name, [(key, table[key]) for key in keys[first : first + ROWS_IN_A_PART]])


def _part(table: str, rows: object) -> bytes:
    data = _encoder.encode(_Part(table, rows))
    return _LENGTH.pack(len(data)) + data


def load(data: bytes) -> Cluster:
    """The cluster that `dump` made the bytes of, or that the first release has written.

    Raises machine.Unsupported where a newer release has written it, msgspec.DecodeError for anything else.
    """
    found = _split(data) if data.startswith(MAGIC) else first_release.tables(data)
    _, plain = next(found)
    machine.check(_versions.decode(plain).machine_version)
    tables: dict[str, Any] = {name: Map().mutate() for name in TABLES}
    reader, jobs = JobReader(), []
    try:
        fields = msgspec.structs.asdict(_plain.decode(plain))
        for name, rows in found:
            if name == "jobs":
                jobs += reader.read(rows)
            else:
                tables[name].update(_rows[name].decode(rows))
    except (KeyError, msgspec.ValidationError) as unknown:
        raise machine.Unsupported(
            f"the snapshot contains data that this FLURM release does not recognize: {unknown}"
        ) from unknown
    return reindexed(Cluster(**fields, **{name: table.finish() for name, table in tables.items()}), jobs)


def _split(data: bytes) -> Iterator[tuple[str, msgspec.Raw]]:
    view, offset = memoryview(data), len(MAGIC)
    while offset < len(view):
        if offset + _LENGTH.size > len(view):
            raise msgspec.DecodeError(
                f"truncated snapshot: expected a section length at offset {offset}, found {len(view) - offset} bytes"
            )
        (length,) = _LENGTH.unpack_from(view, offset)
        offset += _LENGTH.size
        if offset + length > len(view):
            raise msgspec.DecodeError(
                f"truncated snapshot: expected {length} bytes at offset {offset}, found {len(view) - offset}"
            )
        part = _parts.decode(view[offset : offset + length])
        yield part.table, part.rows
        offset += length
