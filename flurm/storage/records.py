"""The binary format of log records and segment headers.

A record is little-endian: payload length u32, CRC-32C u32, term u64, index u64, kind u8, payload. The checksum covers
everything except itself. The top bit of the kind marks the first record of a batch. A batch is written only after the
previous one is synced, so a readable batch proves that everything before it reached the disk.

A segment starts with a 32-byte header: magic, format version u32, first index u64, previous entry's term u64, and a
CRC-32C u32 of those fields.
"""

import struct
from typing import NamedTuple

import google_crc32c

from flurm.raft.records import Entry, EntryKind

_LENGTH = struct.Struct("<I")
_CRC = struct.Struct("<I")
_ENTRY_FIELDS = struct.Struct("<QQB")
_HEADER = struct.Struct("<8sIQQ")
_MAGIC = b"FLURMSEG"
_VERSION = 1
_BATCH_START = 0x80

_INDEX = struct.Struct("<Q")

RECORD_PREFIX_SIZE = _LENGTH.size + _CRC.size
RECORD_OVERHEAD = _LENGTH.size + _CRC.size + _ENTRY_FIELDS.size
HEADER_SIZE = _HEADER.size + _CRC.size
MAX_PAYLOAD_BYTES = 64 * 1024 * 1024


class LogRecord(NamedTuple):
    """A decoded Raft log record: its entry, whether it was first in its write, and the offset after it."""

    entry: Entry
    starts_batch: bool
    end: int


class InvalidRecordError(Exception):
    """The bytes at an offset are not a valid log record or segment header."""


class UnknownFormatError(InvalidRecordError):
    """A log record or segment header has a valid checksum, but a kind or version that this release does not know."""


def encode_record(entry: Entry, starts_batch: bool) -> bytes:
    """Encode a Raft entry as a checksummed record; `starts_batch` marks the first of one synced write."""
    kind = entry.kind | _BATCH_START if starts_batch else entry.kind
    length = _LENGTH.pack(len(entry.payload))
    body = _ENTRY_FIELDS.pack(entry.term, entry.index, kind) + entry.payload
    return length + _CRC.pack(google_crc32c.value(length + body)) + body


def decode_record(data: bytes, offset: int) -> LogRecord:
    """Decode and verify the log record at `offset`. Raises InvalidRecordError."""
    start = offset + RECORD_OVERHEAD
    if start > len(data):
        raise InvalidRecordError(
            f"truncated Raft log record: expected a record header of {RECORD_OVERHEAD} bytes, "
            f"found {len(data) - offset}"
        )
    (length,) = _LENGTH.unpack_from(data, offset)
    if length > MAX_PAYLOAD_BYTES:
        raise InvalidRecordError(
            f"invalid Raft log record: expected a length of at most {MAX_PAYLOAD_BYTES}, found {length}"
        )
    end = start + length
    if end > len(data):
        raise InvalidRecordError(
            f"truncated Raft log record: expected a payload of {length} bytes, found {len(data) - start}"
        )
    (expected,) = _CRC.unpack_from(data, offset + _LENGTH.size)
    body_start = offset + _LENGTH.size + _CRC.size
    actual = google_crc32c.value(data[offset : offset + _LENGTH.size] + data[body_start:end])
    if actual != expected:
        raise InvalidRecordError(
            f"checksum mismatch in a Raft log record: expected CRC-32C {expected:08x}, found {actual:08x}"
        )
    term, index, kind = _ENTRY_FIELDS.unpack_from(data, body_start)
    try:
        entry = Entry(index, term, EntryKind(kind & ~_BATCH_START), data[start:end])
    except ValueError:
        known = ", ".join(str(int(k)) for k in EntryKind)
        raise UnknownFormatError(
            f"invalid Raft log record: expected an entry kind of {known}, found {kind & ~_BATCH_START}"
        ) from None
    return LogRecord(entry, bool(kind & _BATCH_START), end)


def peek_length(data: bytes, offset: int) -> int:
    """Read the payload length of a possible Raft log record at `offset`, without validation."""
    return int.from_bytes(data[offset : offset + _LENGTH.size], "little")


def with_length(record: bytes, length: int) -> bytes:
    """Return the bytes of a possible Raft log record with another payload length."""
    return _LENGTH.pack(length) + record[_LENGTH.size :]


def peek_index(data: bytes, offset: int) -> int:
    """Read the entry index of a possible Raft log record at `offset`, without validation."""
    index: int = _INDEX.unpack_from(data, offset + _LENGTH.size + _CRC.size + 8)[0]
    return index


def encode_header(first_index: int, previous_term: int) -> bytes:
    """Encode the header of a Raft log file starting at `first_index`, after an entry of `previous_term`."""
    header = _HEADER.pack(_MAGIC, _VERSION, first_index, previous_term)
    return header + _CRC.pack(google_crc32c.value(header))


def decode_header(data: bytes) -> tuple[int, int]:
    """Decode a Raft log file's header into (first index, previous term). Raises InvalidRecordError."""
    if len(data) < HEADER_SIZE:
        raise InvalidRecordError(
            f"truncated Raft log file: expected a segment header of {HEADER_SIZE} bytes, found {len(data)}"
        )
    magic, version, first_index, previous_term = _HEADER.unpack_from(data)
    (expected,) = _CRC.unpack_from(data, _HEADER.size)
    actual = google_crc32c.value(data[: _HEADER.size])
    if magic != _MAGIC or actual != expected:
        raise InvalidRecordError(
            f"invalid Raft log file: expected a segment header with CRC-32C {expected:08x}, found {actual:08x}"
        )
    if version != _VERSION:
        raise UnknownFormatError(f"unsupported Raft log file: expected format version {_VERSION}, found {version}")
    return first_index, previous_term
