"""Batched messages between federation siblings (REQUEST_CTLD_MULT_MSG).

Each item is a complete message, `u16 type | body`. Slurm ignores bytes after the body, so FLURM appends an 8-byte
serial number that lets another FLURM controller discard duplicates. A lock request is not batched and carries its
serial number in `start_time`.
"""

from enum import IntEnum
from struct import Struct
from typing import NamedTuple

from protocol.codec import decode_body_at, encode_body
from protocol.errors import DecodeError
from protocol.messages import BufferItem
from protocol.schema import Record

DEPEND_FLAG_OR, DEPEND_FLAG_REMOTE = 1, 2
"""Bits of a dependency's `depend_flags`: any one dependency suffices; the job is on another cluster."""
_MSG_TYPE, _SERIAL = Struct(">H"), Struct(">Q")


class SiblingMessageType(IntEnum):
    """Values of the `sib_msg_type` field of REQUEST_SIB_MSG."""

    CANCEL = 1
    COMPLETE = 2
    REQUEUE = 4
    START = 5
    SUBMIT_BATCH = 6
    SUBMIT_INTERACTIVE = 7
    SUBMIT_RESPONSE = 8
    SYNC = 9
    UPDATE = 10
    UPDATE_RESPONSE = 11


class SiblingBatchItem(NamedTuple):
    """One message in a REQUEST_CTLD_MULT_MSG batch. `serial` is 0 if the sender does not number them."""

    msg_type: int
    body: Record | bytes | None
    serial: int = 0


def pack_item(item: SiblingBatchItem, version: int) -> BufferItem:
    """Encode one message of a federation batch. Its body may be pre-encoded. Raises EncodeError."""
    body = item.body if isinstance(item.body, bytes) else encode_body(item.msg_type, item.body, version)
    data = _MSG_TYPE.pack(item.msg_type) + body + (_SERIAL.pack(item.serial) if item.serial else b"")
    return BufferItem(len(data), data)


def unpack_item(item: BufferItem, version: int) -> SiblingBatchItem:
    """Decode one message of a federation batch, with its serial number if present. Raises DecodeError."""
    if len(item.data) < _MSG_TYPE.size:
        raise DecodeError("REQUEST_CTLD_MULT_MSG", "number", 0, "the message type is missing")
    (msg_type,) = _MSG_TYPE.unpack_from(item.data)
    body, end = decode_body_at(msg_type, item.data, _MSG_TYPE.size, version)
    return SiblingBatchItem(
        msg_type, body, _SERIAL.unpack_from(item.data, end)[0] if len(item.data) - end == _SERIAL.size else 0
    )
