"""Serialize the cluster state to and from snapshots.

The format is derived from `Cluster`: first its non-table fields, then its tables in sections of a few hundred rows.
Encoding 100,000 jobs in one call would block all other threads, including heartbeats. Indexes are not stored and are
rebuilt on load.

    magic            8 bytes
    section, ...     length (4 bytes, big endian), then msgpack of [table, rows]

Rows are (key, record) pairs. The first section has an empty table name and holds the non-table fields by name.

For compatibility between releases, see docs/decisions/012-stored-data-compatibility.md.
"""

import struct
from collections.abc import Iterator
from itertools import islice
from typing import Any, get_args, get_origin, get_type_hints

import msgspec
from immutables import Map

from flurm.core import legacy_format, versions
from flurm.core.records import encoding
from flurm.core.records.cluster import Cluster
from flurm.core.records.record import is_index, stored_names
from flurm.core.records.snapshot_jobs import JobReader
from flurm.core.records.tables import rebuild_indexes
from flurm.util.merge_sort import merge_sorted

MAGIC = b"FLURM-3\n"
ROWS_PER_SECTION = 500
_LENGTH = struct.Struct(">I")

STORED_FIELDS = {
    name: kind for name, kind in get_type_hints(Cluster, include_extras=True).items() if not is_index(kind)
}
"""The type of each `Cluster` field that is stored."""
TABLES = {name: kind for name, kind in STORED_FIELDS.items() if get_origin(kind) is Map}
"""The stored fields that are tables."""
STORED_NAMES = {name: stored for name, stored in stored_names(Cluster).items() if name in STORED_FIELDS}
"""The name under which each of those fields is stored."""
_TABLE_BY_STORED_NAME = {STORED_NAMES[name]: name for name in TABLES}


class _Section(msgspec.Struct, array_like=True):
    """A snapshot section to encode: a table name and some of its rows."""

    table: str
    rows: Any


class _RawSection(msgspec.Struct, array_like=True):
    """A snapshot section whose rows are not yet decoded."""

    table: str
    rows: msgspec.Raw


class _VersionHeader(msgspec.Struct):
    """The machine version of a snapshot, decoded first because an unknown version may have any other fields."""

    machine_version: int = 1


_Header = msgspec.defstruct(
    "_Header",
    [(field.name, STORED_FIELDS[field.name], field.default) for field in msgspec.structs.fields(Cluster)
     if field.name in STORED_FIELDS and field.name not in TABLES],
    rename=STORED_NAMES,
    omit_defaults=True,
    forbid_unknown_fields=True,
)  # fmt: skip
"""The stored fields that are not tables."""

_encoder = encoding.make_encoder()
_section_decoder = msgspec.msgpack.Decoder(_RawSection)
_version_decoder = msgspec.msgpack.Decoder(_VersionHeader)
_header_decoder: msgspec.msgpack.Decoder[Any] = encoding.make_decoder(_Header)
_row_decoders: dict[str, msgspec.msgpack.Decoder[Any]] = {
    name: encoding.make_decoder(list[tuple[get_args(kind)]])  # type: ignore[misc]
    for name, kind in TABLES.items()
}


def dump(cluster: Cluster) -> bytes:
    """Serialize the cluster state. Equal states produce equal bytes."""
    return b"".join(dump_chunks(cluster))


def dump_chunks(cluster: Cluster) -> Iterator[bytes]:
    """Yield the serialized state in chunks that are each quick to encode."""
    yield MAGIC
    yield _encode_section("", _Header(**{name: getattr(cluster, name) for name in _Header.__struct_fields__}))
    for name in TABLES:
        table = getattr(cluster, name)
        keys = merge_sorted(table)
        while rows := [(key, table[key]) for key in islice(keys, ROWS_PER_SECTION)]:
            yield _encode_section(STORED_NAMES[name], rows)


def _encode_section(table: str, rows: object) -> bytes:
    """Encode one length-prefixed snapshot section."""
    data = _encoder.encode(_Section(table, rows))
    return _LENGTH.pack(len(data)) + data


def load(data: bytes) -> Cluster:
    """Deserialize a snapshot in the current or legacy format.

    Raises `UnsupportedVersionError` if a newer release wrote it, and `msgspec.DecodeError` for other invalid data.
    """
    sections = _split_sections(data) if data.startswith(MAGIC) else legacy_format.convert_snapshot(data)
    _, header = next(sections)
    versions.check_supported(_version_decoder.decode(header).machine_version)
    tables: dict[str, Any] = {name: Map().mutate() for name in TABLES}
    reader, jobs = JobReader(), []
    try:
        fields = msgspec.structs.asdict(_header_decoder.decode(header))
        for stored_name, rows in sections:
            name = _TABLE_BY_STORED_NAME[stored_name]
            if name == "jobs":
                jobs += reader.read(rows)
            else:
                tables[name].update(_row_decoders[name].decode(rows))
    except (KeyError, msgspec.ValidationError) as error:
        raise versions.UnsupportedVersionError(
            f"the snapshot contains data that this FLURM release does not recognize: {error}"
        ) from error
    return rebuild_indexes(Cluster(**fields, **{name: table.finish() for name, table in tables.items()}), jobs)


def _split_sections(data: bytes) -> Iterator[tuple[str, msgspec.Raw]]:
    """Yield (table name, undecoded rows) for each section. Raises msgspec.DecodeError if truncated."""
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
        section = _section_decoder.decode(view[offset : offset + length])
        yield section.table, section.rows
        offset += length
