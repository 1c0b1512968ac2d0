"""Encoding and decoding of Slurm message bodies.

Input is untrusted. An incomplete or malformed body always raises DecodeError, which carries the message name, the field
path and the offset. Trailing bytes are rejected unless the caller allows them, as Slurm's daemons do for requests.

The C extension is tried first (see `protocol.native_compiler`). The generated Python codec handles everything that the
extension declines, including all error reporting.
"""

from collections.abc import Iterator
from struct import error as StructError

import protocol.messages.empty_bodies  # noqa: F401  (registers the empty bodies)
from protocol import compiler, messages, versions
from protocol.constants import MESSAGE_BOUNDS, DbdMessageType, MessageType
from protocol.errors import DecodeError, EncodeError
from protocol.message_types import FORMER_NAMES
from protocol.native_compiler import get_native_program
from protocol.schema import BODIES, Record

_MESSAGE_NAMES: dict[int, str] = {int(number): number.name for enum in (DbdMessageType, MessageType) for number in enum}
_DECODE_ERRORS = (StructError, ValueError, IndexError, TypeError, OverflowError, MemoryError, RecursionError)
_ENCODE_ERRORS = (StructError, ValueError, AttributeError, TypeError, OverflowError)


def message_name(msg_type: int, version: int = versions.NEWEST) -> str:
    """Return Slurm's name for a message type in `version`, or the number as a string if unknown."""
    former = FORMER_NAMES.get(msg_type)
    if former is not None and version <= former[0]:
        return former[1]
    return _MESSAGE_NAMES.get(msg_type) or str(int(msg_type))


def body_class(msg_type: int) -> type[Record] | None:
    """Return the record class of a message type's body, or None if the body is empty.

    Raises KeyError if no layout is defined for the message type.
    """
    return (BODIES if msg_type in BODIES else messages.all_bodies())[msg_type]


def encode_body(msg_type: int, record: Record | None, version: int) -> bytes:
    """Encode `record` as the body of a `msg_type` message in `version`. Raises EncodeError."""
    expected = _checked_body_class(msg_type, version, EncodeError)
    if expected is None:
        if record is not None:
            raise EncodeError(message_name(msg_type), reason="this message type must have an empty body")
        return b""
    if not isinstance(record, expected):
        reason = f"expected a {expected.__name__} record, found {type(record).__name__}"
        raise EncodeError(message_name(msg_type), reason=reason)
    return _pack(msg_type, record, version)


def decode_body(msg_type: int, data: bytes | memoryview, version: int, *, trailing: bool = False) -> Record | None:
    """Decode a message body into its record, or None if the message type has an empty body.

    Extra bytes after the record are allowed only if `trailing` is set. Raises DecodeError.
    """
    record, end = decode_body_at(msg_type, data, 0, version)
    if end != len(data) and not trailing:
        reason = f"{len(data) - end} unexpected trailing bytes for protocol version {versions.name(version)}"
        raise DecodeError(message_name(msg_type), "", end, reason)
    return record


def decode_body_at(msg_type: int, data: bytes | memoryview, offset: int, version: int) -> tuple[Record | None, int]:
    """Decode the message body at `offset` and return (record, end offset). Raises DecodeError."""
    expected = _checked_body_class(msg_type, version, DecodeError)
    if expected is None:
        return None, offset
    return _unpack(msg_type, expected, bytes(data), offset, version)


def pack(record: Record, version: int) -> bytes:
    """Encode a standalone record, such as one job of a job list. Raises EncodeError."""
    if not versions.is_supported(version):
        raise EncodeError(type(record).__name__, reason=f"unknown protocol version {versions.name(version)}")
    return _pack(None, record, version)


def unpack[R: Record](record: type[R], data: bytes | memoryview, version: int) -> R:
    """Decode a standalone record that must span all of `data`. Raises DecodeError."""
    if not versions.is_supported(version):
        raise DecodeError(record.__name__, reason=f"unknown protocol version {versions.name(version)}")
    value, end = _unpack(None, record, bytes(data), 0, version)
    if end != len(data):
        raise DecodeError(record.__name__, "", end, f"{len(data) - end} unexpected trailing bytes")
    return value


def unpack_at[R: Record](record: type[R], data: bytes, offset: int, version: int) -> tuple[R, int]:
    """Decode the record at `offset` and return (record, end offset). Raises DecodeError."""
    if not versions.is_supported(version):
        raise DecodeError(record.__name__, reason=f"unknown protocol version {versions.name(version)}")
    return _unpack(None, record, data, offset, version)


def iter_records[R: Record](record: type[R], data: bytes, offset: int, count: int, version: int) -> Iterator[R]:
    """Decode `count` consecutive records one by one, starting at `offset`. Raises DecodeError."""
    program = get_native_program(record, version) if versions.is_supported(version) else None
    for _ in range(count):
        value, offset = (program and program.unpack(data, offset)) or unpack_at(record, data, offset, version)
        yield value


def prepare(record: type[Record], version: int) -> None:
    """Build the codec for a record class in advance, so that its first use is not delayed."""
    if get_native_program(record, version) is None:
        compiler.get_codec(record, version)


def _pack(msg_type: int | None, record: Record, version: int) -> bytes:
    """Encode a record with the C extension, falling back to Python. `msg_type` only labels errors."""
    program = get_native_program(type(record), version)
    if program is not None and (packed := program.pack(record)) is not None:
        return packed
    codec = compiler.get_codec(type(record), version)
    out = bytearray()
    try:
        codec.pack(record, out)
    except _ENCODE_ERRORS as error:
        raise EncodeError(
            _name_for_error(msg_type, type(record)), compiler.locate_error(error)[0], str(error)
        ) from error
    return bytes(out)


def _unpack[R: Record](msg_type: int | None, record: type[R], data: bytes, offset: int, version: int) -> tuple[R, int]:
    """Decode a record with the C extension, falling back to Python. Return (record, end offset)."""
    program = get_native_program(record, version)
    if program is not None and (result := program.unpack(data, offset)) is not None:
        return result
    codec = compiler.get_codec(record, version)
    try:
        return codec.unpack(data, offset)
    except _DECODE_ERRORS as error:
        field, failed_at = compiler.locate_error(error)
        error_offset = offset if failed_at is None else failed_at
        raise DecodeError(
            _name_for_error(msg_type, record), field, error_offset, _decode_error_reason(error)
        ) from error


def _name_for_error(msg_type: int | None, record: type[Record]) -> str:
    """Return the name to use in an error: the message type's, or else the record class's."""
    return record.__name__ if msg_type is None else message_name(msg_type)


def _decode_error_reason(error: BaseException) -> str:
    """Return a readable reason for an exception raised while decoding."""
    if isinstance(error, StructError | IndexError):
        return "the message body is truncated"
    return str(error)


def _checked_body_class(
    msg_type: int, version: int, error_class: type[DecodeError] | type[EncodeError]
) -> type[Record] | None:
    """Return the body's record class, raising `error_class` for an unsupported version or message type."""
    if not versions.is_supported(version):
        raise error_class(message_name(msg_type), reason=f"unknown protocol version {versions.name(version)}")
    if msg_type not in BODIES and msg_type not in messages.all_bodies():
        raise error_class(message_name(msg_type), reason="this message type has no layout defined")
    bounds = MESSAGE_BOUNDS.get(msg_type)
    if bounds is not None and not bounds[0] <= version <= bounds[1]:
        raise error_class(
            message_name(msg_type), reason=f"this message type does not exist in {versions.name(version)}"
        )
    return BODIES[msg_type]
