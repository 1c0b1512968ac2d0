"""Accounting messages that are nested inside other messages.

A controller that could not reach the accounting daemon sends its backlog in DBD_SEND_MULT_MSG. Each element is a
complete message, `u16 type | body`. DBD_GOT_MULT_MSG carries one reply per element in the same format.
(DBD_SEND_MULT_JOB_START, in contrast, is a plain list of records.)

Slurm's stepmgr has no connection to the accounting daemon. It sends its message to the controller in REQUEST_DBD_RELAY,
followed by the unused remainder of its buffer.
"""

from collections.abc import Iterable
from struct import Struct

import msgspec

from protocol.codec import decode_body, decode_body_at, encode_body, message_name
from protocol.constants import DbdMessageType, MessageType
from protocol.errors import DecodeError
from protocol.messages.dbd_lists import DbdMessages
from protocol.messages.federation import DbdRelay
from protocol.schema import Record

_U16 = Struct(">H")
_BATCH_TYPES = frozenset({DbdMessageType.DBD_SEND_MULT_MSG, DbdMessageType.DBD_GOT_MULT_MSG})
_NESTABLE_TYPES = (frozenset(map(int, DbdMessageType)) | {int(MessageType.PERSIST_RC)}) - _BATCH_TYPES


class NestedMessage(msgspec.Struct, frozen=True):
    """The type number and body of one accounting message inside a batch or relay message."""

    number: int
    record: Record | None = None


def unpack_messages(messages: DbdMessages, version: int) -> list[NestedMessage]:
    """Decode the messages in a DBD_SEND_MULT_MSG or DBD_GOT_MULT_MSG body.

    Raises DecodeError for malformed messages and nested batches.
    """
    decoded = []
    for index, item in enumerate(messages.items or ()):
        item_path = f"items[{index}]"
        try:
            decoded.append(_unpack_message(item, version))
        except DecodeError as error:
            field = ".".join(filter(None, (item_path, error.message, error.field)))
            raise DecodeError("DBD_SEND_MULT_MSG", field, error.offset, error.reason) from error
    return decoded


def pack_messages(messages: Iterable[NestedMessage], version: int) -> DbdMessages:
    """Encode `messages` into a DBD_SEND_MULT_MSG or DBD_GOT_MULT_MSG body. Raises EncodeError."""
    return DbdMessages(items=[_pack_message(message, version) for message in messages])


def unpack_relay(relay: DbdRelay, version: int) -> NestedMessage:
    """Decode the message in a REQUEST_DBD_RELAY body, ignoring trailing bytes. Raises DecodeError."""
    try:
        msg_type = _read_message_type(relay.data)
    except DecodeError as error:
        raise DecodeError("REQUEST_DBD_RELAY", "data", 2, error.reason) from error
    if msg_type != relay.msg_type:
        reason = f"the nested message is {message_name(msg_type)}, but was declared as {message_name(relay.msg_type)}"
        raise DecodeError("REQUEST_DBD_RELAY", "data", 2, reason)
    return NestedMessage(msg_type, decode_body_at(msg_type, relay.data, _U16.size, version)[0])


def pack_relay(message: NestedMessage, version: int) -> DbdRelay:
    """Wrap an accounting message in a REQUEST_DBD_RELAY body. Raises EncodeError."""
    return DbdRelay(message.number, _pack_message(message, version))


def _unpack_message(item: bytes, version: int) -> NestedMessage:
    """Decode one `u16 type | body` element of a slurmdbd message batch. Raises DecodeError."""
    msg_type = _read_message_type(item)
    return NestedMessage(msg_type, decode_body(msg_type, item[_U16.size :], version))


def _read_message_type(item: bytes) -> int:
    """Return the type of a slurmdbd message that is nested in a batch or relay message.

    Raises DecodeError if the type is missing or may not be nested.
    """
    if len(item) < _U16.size:
        raise DecodeError("", "number", 0, "the message type is missing")
    msg_type: int = _U16.unpack_from(item)[0]
    if msg_type not in _NESTABLE_TYPES:
        raise DecodeError("", "number", 0, f"{message_name(msg_type)} cannot be inside another message")
    return msg_type


def _pack_message(message: NestedMessage, version: int) -> bytes:
    """Encode a slurmdbd message as `u16 type | body`, for nesting in a batch or relay message."""
    return _U16.pack(message.number) + encode_body(message.number, message.record, version)
