"""Bodies: from message number, version and record to bytes, and back.

What arrives is never trusted: anything that is not a complete, well-formed body raises DecodeError with the message's
name, the path of the field and its offset; no other exception leaves this module. A body that goes on behind its layout
is refused unless the caller tolerates it, as Slurm's daemons do with requests.

The native core is asked first (`protocol.programs`); what it declines, all errors with that, is the compiled code's.
"""

from __future__ import annotations

from struct import error as StructError
from typing import TypeVar

import protocol.messages  # noqa: F401  (registers every body)
from protocol import versions
from protocol.compiler import compiled, locate
from protocol.constants import MESSAGE_BOUNDS, DbdMessageType, MessageType
from protocol.errors import DecodeError, EncodeError
from protocol.message_types import FORMER_NAMES
from protocol.programs import program_of
from protocol.schema import BODIES, Record

__all__ = [
    "body_class",
    "decode_body",
    "decode_body_at",
    "encode_body",
    "message_name",
    "pack",
    "prepare",
    "unpack",
    "unpack_at",
]

_R = TypeVar("_R", bound=Record)
_NAMES: dict[int, str] = {int(number): number.name for enum in (DbdMessageType, MessageType) for number in enum}
_DECODING = (StructError, ValueError, IndexError, TypeError, OverflowError, MemoryError, RecursionError)
_ENCODING = (StructError, ValueError, AttributeError, TypeError, OverflowError)


def message_name(msg_type: int, version: int = versions.NEWEST) -> str:
    """Slurm's name of a message number in `version`, or the number as text."""
    former = FORMER_NAMES.get(msg_type)
    if former is not None and version <= former[0]:
        return former[1]
    return _NAMES.get(msg_type) or str(int(msg_type))


def body_class(msg_type: int) -> type[Record] | None:
    """The class of a message's body, None where it is empty. Raises KeyError for a number without a layout."""
    return BODIES[msg_type]


def encode_body(msg_type: int, record: Record | None, version: int) -> bytes:
    """The body of a message in `version`. Raises EncodeError."""
    expected = _body_class(msg_type, version, EncodeError)
    if expected is None:
        if record is not None:
            raise EncodeError(message_name(msg_type), reason="this message type must have an empty body")
        return b""
    if not isinstance(record, expected):
        reason = f"expected a {expected.__name__} record, found {type(record).__name__}"
        raise EncodeError(message_name(msg_type), reason=reason)
    return _pack(msg_type, record, version)


def decode_body(msg_type: int, data: bytes | memoryview, version: int, *, trailing: bool = False) -> Record | None:
    """The record of a body, None where it is empty. `trailing` tolerates bytes behind the layout. Raises
    DecodeError."""
    record, end = decode_body_at(msg_type, data, 0, version)
    if end != len(data) and not trailing:
        reason = f"{len(data) - end} unexpected trailing bytes for protocol version {versions.name(version)}"
        raise DecodeError(message_name(msg_type), "", end, reason)
    return record


def decode_body_at(msg_type: int, data: bytes | memoryview, offset: int, version: int) -> tuple[Record | None, int]:
    """The record that starts at `offset` and the offset behind it. Raises DecodeError."""
    expected = _body_class(msg_type, version, DecodeError)
    if expected is None:
        return None, offset
    return _unpack(msg_type, expected, bytes(data), offset, version)


def pack(record: Record, version: int) -> bytes:
    """One record alone, e.g. a job as it stands in a list. Raises EncodeError."""
    if not versions.is_supported(version):
        raise EncodeError(type(record).__name__, reason=f"unknown protocol version {versions.name(version)}")
    return _pack(None, record, version)


def unpack(record: type[_R], data: bytes | memoryview, version: int) -> _R:
    """One record alone, which must fill `data`. Raises DecodeError."""
    if not versions.is_supported(version):
        raise DecodeError(record.__name__, reason=f"unknown protocol version {versions.name(version)}")
    value, end = _unpack(None, record, bytes(data), 0, version)
    if end != len(data):
        raise DecodeError(record.__name__, "", end, f"{len(data) - end} unexpected trailing bytes")
    return value


def unpack_at(record: type[_R], data: bytes, offset: int, version: int) -> tuple[_R, int]:
    """The record that starts at `offset` and the offset behind it. Raises DecodeError."""
    if not versions.is_supported(version):
        raise DecodeError(record.__name__, reason=f"unknown protocol version {versions.name(version)}")
    return _unpack(None, record, data, offset, version)


def prepare(record: type[Record], version: int) -> None:
    """Make now what the first such record would have to wait for."""
    if program_of(record, version) is None:
        compiled(record, version)


def _pack(msg_type: int | None, record: Record, version: int) -> bytes:
    program = program_of(type(record), version)
    if program is not None and (packed := program.pack(record)) is not None:
        return packed
    codec = compiled(type(record), version)
    out = bytearray()
    try:
        codec.pack(record, out)
    except _ENCODING as error:
        raise EncodeError(_name(msg_type, type(record)), locate(error)[0], str(error)) from error
    return bytes(out)


def _unpack(msg_type: int | None, record: type[_R], data: bytes, offset: int, version: int) -> tuple[_R, int]:
    program = program_of(record, version)
    if program is not None and (found := program.unpack(data, offset)) is not None:
        return found
    codec = compiled(record, version)
    try:
        return codec.unpack(data, offset)
    except _DECODING as error:
        field, where = locate(error)
        place = offset if where is None else where
        raise DecodeError(_name(msg_type, record), field, place, _reason(error)) from error


def _name(msg_type: int | None, record: type[Record]) -> str:
    """What an error calls a body, or a record alone."""
    return record.__name__ if msg_type is None else message_name(msg_type)


def _reason(error: BaseException) -> str:
    if isinstance(error, StructError | IndexError):
        return "the message body is truncated"
    return str(error)


def _body_class(msg_type: int, version: int, error: type[DecodeError] | type[EncodeError]) -> type[Record] | None:
    if not versions.is_supported(version):
        raise error(message_name(msg_type), reason=f"unknown protocol version {versions.name(version)}")
    if msg_type not in BODIES:
        raise error(message_name(msg_type), reason="this message type has no layout defined")
    bounds = MESSAGE_BOUNDS.get(msg_type)
    if bounds is not None and not bounds[0] <= version <= bounds[1]:
        raise error(message_name(msg_type), reason=f"this message type does not exist in {versions.name(version)}")
    return BODIES[msg_type]
