"""Decoding and re-encoding of the messages in traffic recordings, for `flurm wire`.

Each recorded message has a kind:

- `rpc`: an ordinary frame (`protocol.frame`).
- `dbd_init`: the first message to the accounting daemon, a u16 type followed by an ordinary frame.
- `persist`: a message on a persistent connection, a u16 type followed by the body.
- `io_init`: a step daemon's first message on an I/O connection to srun (`protocol.stdio`).
- `io`: a chunk of a task's stdin, stdout or stderr.
- `stream`: unparsed bytes.

All kinds except `io` and `stream` include their u32 length prefix. Nested accounting messages (a controller's backlog,
or a message relayed for stepmgr) are decoded and re-encoded too. `check_round_trip` verifies that re-encoding a message
reproduces its bytes.
"""

from collections.abc import Callable
from struct import Struct
from typing import NamedTuple

import msgspec

from protocol import versions
from protocol.codec import decode_body, encode_body, message_name, unpack
from protocol.compiler import get_codec, locate_error
from protocol.constants import MessageType
from protocol.dbd_nested import pack_messages, pack_relay, unpack_messages, unpack_relay
from protocol.errors import DecodeError, ProtocolError
from protocol.frame import Frame, decode_frame, encode_frame
from protocol.io_records import IO_HEADER_SIZE, IoPacket, packet_name
from protocol.messages import DbdMessages, DbdRelay
from protocol.schema import BODIES, Record
from protocol.stdio import IoInit, Packet, PacketType, decode_packet, encode_init, encode_packet

_U16 = Struct(">H")
_HEADER_START = Struct(">HHH")
_U32 = Struct(">I")
_LENGTH_SIZE = 4
_TYPE_SIZE = 2
_PLAUSIBLE_VERSIONS = range(versions.OLDEST - 0x200, versions.NEWEST + 0x1000, 0x100)
PERSIST_INIT_TYPES = (MessageType.REQUEST_PERSIST_INIT, MessageType.REQUEST_PERSIST_INIT_TLS)


class RecordedMessage(msgspec.Struct):
    """A decoded message from a traffic recording.

    `frame` is None if the message has no header. `prefix` holds any bytes before the frame or body. `body_offset` is
    relative to the first recorded byte.
    """

    kind: str
    version: int
    number: int | None = None
    name: str = ""
    frame: Frame | None = None
    record: Record | None = None
    body: bytes = b""
    body_offset: int = 0
    prefix: bytes = b""


class MalformedMessageError(ProtocolError):
    """A recorded message that cannot be decoded.

    `offset` is relative to the first recorded byte. `message` holds the parts that were decoded.
    """

    def __init__(self, error: DecodeError, offset: int | None, message: RecordedMessage) -> None:
        """Wrap a decoding `error` with its `offset` in the recorded bytes and the partly decoded `message`."""
        self.error, self.offset, self.message = error, offset, message
        self.field = error.field
        location = "" if offset is None else f" at byte {offset}"
        super().__init__(f"{error.message}{'.' if error.field else ''}{error.field}{location}: {error.reason}")


class UnsupportedMessageError(ProtocolError):
    """A recorded message whose kind, version or type has no decoder, so its validity is unknown."""


class KindCodec(NamedTuple):
    """The decoder and encoder for one kind of recorded message."""

    decode: Callable[[bytes, int | None], RecordedMessage]
    encode: Callable[[RecordedMessage], bytes]


class RoundTripResult(msgspec.Struct, frozen=True):
    """The result of decoding and re-encoding one recorded message.

    `verdict` is "exact", "differs", "failed" or "unchecked". Unless it is "exact", `offset`, `field` and `reason` give
    the details.
    """

    verdict: str
    name: str
    version: int
    offset: int | None = None
    field: str = ""
    reason: str = ""


def decode_recorded(kind: str, data: bytes, version: int | None = None) -> RecordedMessage:
    """Decode exactly one recorded message of the given kind.

    `version` is required on persistent connections, whose messages do not carry one. Raises MalformedMessageError or
    UnsupportedMessageError.
    """
    if kind not in CODECS_BY_KIND:
        raise UnsupportedMessageError(f"no decoder for messages of kind {kind!r}")
    return CODECS_BY_KIND[kind].decode(data, version)


def encode_recorded(message: RecordedMessage) -> bytes:
    """Encode a recorded message, including any length prefix. Raises EncodeError."""
    return CODECS_BY_KIND[message.kind].encode(message)


def check_round_trip(kind: str, data: bytes, version: int | None = None) -> RoundTripResult:
    """Check that decoding and re-encoding reproduces `data`. Errors are returned, not raised."""
    try:
        message = decode_recorded(kind, data, version)
    except UnsupportedMessageError as error:
        return RoundTripResult("unchecked", kind, version or 0, reason=str(error))
    except MalformedMessageError as failure:
        decoded = failure.message
        return RoundTripResult(
            "failed", decoded.name or kind, decoded.version, failure.offset, failure.field, str(failure)
        )
    try:
        reencoded = encode_recorded(message)
    except ProtocolError as error:
        return RoundTripResult("failed", message.name, message.version, reason=f"cannot be encoded: {error}")
    if reencoded == data:
        return RoundTripResult("exact", message.name, message.version)
    offset = next((index for index, pair in enumerate(zip(reencoded, data, strict=False)) if pair[0] != pair[1]), None)
    offset = min(len(reencoded), len(data)) if offset is None else offset
    field = _find_field_at(message, data, offset)
    reason = (
        f"the recording has {data[offset : offset + 4].hex() or 'nothing'}, but re-encoding produced "
        f"{reencoded[offset : offset + 4].hex()}"
    )
    return RoundTripResult("differs", message.name, message.version, offset, field, reason)


def guess_kind(data: bytes) -> str:
    """Guess the kind of a length-prefixed message from its first bytes, or return "unknown"."""
    if len(data) < _LENGTH_SIZE + _TYPE_SIZE:
        return "unknown"
    (first,) = _U16.unpack_from(data, _LENGTH_SIZE)
    if first in _PLAUSIBLE_VERSIONS:
        return "rpc"
    (second,) = (
        _U16.unpack_from(data, _LENGTH_SIZE + _TYPE_SIZE) if len(data) >= _LENGTH_SIZE + 2 * _TYPE_SIZE else (0,)
    )
    if first in PERSIST_INIT_TYPES and second in _PLAUSIBLE_VERSIONS:
        return "dbd_init"
    return "persist" if first in BODIES or message_name(first) != str(first) else "unknown"


def _decode_rpc(data: bytes, version: int | None) -> RecordedMessage:
    """Decode a recorded ordinary RPC: length prefix, header, credential and body."""
    return _decode_framed(RecordedMessage("rpc", version or 0), data, _LENGTH_SIZE)


def _decode_dbd_init(data: bytes, version: int | None) -> RecordedMessage:
    """Decode the recorded first message to slurmdbd: length prefix, u16 type and an ordinary frame."""
    message = RecordedMessage("dbd_init", version or 0, prefix=data[_LENGTH_SIZE : _LENGTH_SIZE + _TYPE_SIZE])
    return _decode_framed(message, data, _LENGTH_SIZE + _TYPE_SIZE)


def _decode_framed(message: RecordedMessage, data: bytes, start: int) -> RecordedMessage:
    """Decode the frame at `start` and its body into `message`, and return `message`."""
    if len(data) >= start + _HEADER_START.size:
        message.version, _, message.number = _HEADER_START.unpack_from(data, start)
        message.name = message_name(message.number, message.version)
    length_error: MalformedMessageError | None = None
    try:
        frame = decode_frame(data[start:])
    except DecodeError as error:
        length_error = MalformedMessageError(error, None if error.offset is None else start + error.offset, message)
        if error.field != "body_length":
            raise length_error from error
        frame = _decode_ignoring_body_length(data[start:], error.offset or 0)
    message.frame, message.version, message.number = frame, frame.version, frame.msg_type
    message.name, message.body = message_name(frame.msg_type, frame.version), frame.body
    message.body_offset = len(data) - len(frame.body)
    if not versions.is_supported(frame.version):
        raise UnsupportedMessageError(
            f"protocol version {versions.name(frame.version)} is recognised but not supported"
        )
    _decode_message_body(message)
    if length_error is not None:
        raise length_error
    _check_length_prefix(message, data)
    return message


def _decode_io_init(data: bytes, version: int | None) -> RecordedMessage:
    """Decode the recorded first message that a step daemon sends on its I/O connection to srun."""
    message = RecordedMessage(
        "io_init", version or 0, name="IO_INIT", body=data[_LENGTH_SIZE:], body_offset=_LENGTH_SIZE
    )
    _check_length_prefix(message, data)
    if len(message.body) >= _U16.size:
        (message.version,) = _U16.unpack_from(message.body)
    if not versions.is_supported(message.version):
        raise UnsupportedMessageError(f"protocol version {versions.name(message.version)} is not supported")
    return _decode_record(message, IoInit)


def _decode_io_packet(data: bytes, version: int | None) -> RecordedMessage:
    """Decode and validate a recorded packet of a task's stdin, stdout or stderr."""
    message = RecordedMessage("io", version or versions.OLDEST, name="IO", body=data)
    _decode_record(message, IoPacket)
    packet = message.record
    assert isinstance(packet, IoPacket)
    if packet.type in set(PacketType):
        message.name = packet_name(packet.type)
    if packet.length != len(packet.data):
        reason = f"declared length is {packet.length} bytes, found {len(packet.data)}"
        raise MalformedMessageError(
            DecodeError("io", "length", IO_HEADER_SIZE - 4, reason), IO_HEADER_SIZE - 4, message
        )
    try:
        decode_packet(data)
    except DecodeError as error:
        raise MalformedMessageError(error, error.offset, message) from error
    return message


def _decode_record(message: RecordedMessage, record: type[Record]) -> RecordedMessage:
    """Decode `message.body` as the given record class, store the result and return `message`."""
    try:
        message.record = unpack(record, message.body, message.version)
    except DecodeError as error:
        offset = None if error.offset is None else message.body_offset + error.offset
        raise MalformedMessageError(error, offset, message) from error
    return message


def _decode_ignoring_body_length(data: bytes, body_start: int) -> Frame:
    """Decode a frame whose header declares a wrong body length, so that it can still be displayed."""
    length_offset = 6 if _U16.unpack_from(data)[0] >= versions.OLDEST else 8
    return decode_frame(data[:length_offset] + _U32.pack(len(data) - body_start) + data[length_offset + 4 :])


def _decode_persist(data: bytes, version: int | None) -> RecordedMessage:
    """Decode a recorded `u32 length | u16 type | body` message of a persistent connection.

    Raises UnsupportedMessageError if `version` is None, because these messages do not carry one.
    """
    message = RecordedMessage("persist", version or 0)
    if len(data) < _LENGTH_SIZE + _TYPE_SIZE:
        raise MalformedMessageError(
            DecodeError("persist", "number", 0, "the message type is missing"), len(data), message
        )
    (message.number,) = _U16.unpack_from(data, _LENGTH_SIZE)
    message.name = message_name(message.number, message.version)
    message.body, message.body_offset = data[_LENGTH_SIZE + _TYPE_SIZE :], _LENGTH_SIZE + _TYPE_SIZE
    if version is None:
        raise UnsupportedMessageError("cannot determine the protocol version of this persistent connection")
    _decode_message_body(message)
    _check_length_prefix(message, data)
    return message


def _decode_message_body(message: RecordedMessage) -> None:
    """Decode `message.body` into `message.record` and validate any nested messages."""
    assert message.number is not None
    if message.number not in BODIES:
        raise UnsupportedMessageError(f"message type {message.name} has no layout defined")
    try:
        message.record = decode_body(message.number, message.body, message.version)
        _reencode_nested(message)
    except DecodeError as error:
        offset = None if error.offset is None else message.body_offset + error.offset
        raise MalformedMessageError(error, offset, message) from error


def _check_length_prefix(message: RecordedMessage, data: bytes) -> None:
    """Raise MalformedMessageError if the length prefix does not match the size of `data`."""
    declared = _U32.unpack_from(data)[0] if len(data) >= _LENGTH_SIZE else None
    if declared != len(data) - _LENGTH_SIZE:
        reason = f"declared length is {declared} bytes, found {max(len(data) - _LENGTH_SIZE, 0)}"
        raise MalformedMessageError(DecodeError("frame", "length", 0, reason), 0, message)


def _reencode_nested(message: RecordedMessage) -> Record | None:
    """Return the message's record with any nested messages decoded and re-encoded. Raises DecodeError."""
    record, version = message.record, message.version
    if isinstance(record, DbdMessages) and record.items is not None:
        return pack_messages(unpack_messages(record, version), version)
    if isinstance(record, DbdRelay):
        reencoded = pack_relay(unpack_relay(record, version), version).data
        return DbdRelay(record.msg_type, reencoded + record.data[len(reencoded) :])
    return record


def _encode_framed(message: RecordedMessage) -> bytes:
    """Re-encode a recorded RPC or slurmdbd init message with its header, credential and length prefix."""
    assert message.frame is not None
    body = encode_body(message.frame.msg_type, _reencode_nested(message), message.version)
    frame = encode_frame(msgspec.structs.replace(message.frame, body=body))
    if not message.prefix:
        return frame
    return _U32.pack(len(frame) - _LENGTH_SIZE + len(message.prefix)) + message.prefix + frame[_LENGTH_SIZE:]


def _encode_persist(message: RecordedMessage) -> bytes:
    """Re-encode a recorded message of a persistent connection as `u32 length | u16 type | body`."""
    assert message.number is not None
    body = encode_body(message.number, _reencode_nested(message), message.version)
    return _U32.pack(len(body) + _TYPE_SIZE) + _U16.pack(message.number) + body


def _encode_io_init(message: RecordedMessage) -> bytes:
    """Re-encode the recorded first message of a step daemon's I/O connection to srun."""
    assert isinstance(message.record, IoInit)
    return encode_init(message.record)


def _encode_io_packet(message: RecordedMessage) -> bytes:
    """Re-encode a recorded packet of a task's stdin, stdout or stderr."""
    packet = message.record
    assert isinstance(packet, IoPacket)
    return encode_packet(Packet(packet.type, packet.gtaskid, packet.ltaskid, packet.data))


def _find_field_at(message: RecordedMessage, data: bytes, offset: int) -> str:
    """Return the path of the field that contains byte `offset`, or "" if it is unknown.

    The body is truncated at `offset` and decoded; the field that fails is the result.
    """
    record = None if message.record is None else type(message.record)
    if offset < message.body_offset:
        return "header"
    if record is None or offset >= len(data):
        return ""
    truncated = _TruncatedBytes(data[message.body_offset : offset])
    try:
        get_codec(record, message.version).unpack(truncated, 0)
    except Exception as error:
        truncated.fake_length = None
        return locate_error(error)[0]
    return ""


class _TruncatedBytes(bytes):
    """Truncated data that reports a huge length, so decoding fails at an element instead of its count."""

    fake_length: int | None = 1 << 40

    def __len__(self) -> int:
        """Return `fake_length` so that the decoder's count checks pass, or the real length if it is None."""
        return super().__len__() if self.fake_length is None else self.fake_length


CODECS_BY_KIND: dict[str, KindCodec] = {
    "rpc": KindCodec(_decode_rpc, _encode_framed),
    "dbd_init": KindCodec(_decode_dbd_init, _encode_framed),
    "persist": KindCodec(_decode_persist, _encode_persist),
    "io_init": KindCodec(_decode_io_init, _encode_io_init),
    "io": KindCodec(_decode_io_packet, _encode_io_packet),
}
