"""What controllers of a federation put into REQUEST_CTLD_MULT_MSG: whole messages, each `u16 number | body`.

Slurm reads no further than a body's layout. FLURM puts eight bytes behind it, which count its messages, so that
another FLURM takes none twice; a request for a lock, which travels alone, has that count as its `start_time`.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct
from typing import NamedTuple

from protocol.codec import decode_body_at, encode_body
from protocol.errors import DecodeError
from protocol.messages import BufferItem
from protocol.schema import Record

__all__ = ["OF_ANOTHER_CLUSTER", "ONE_IS_ENOUGH", "Item", "SiblingKind", "pack_item", "unpack_item"]

ONE_IS_ENOUGH, OF_ANOTHER_CLUSTER = 1, 2
"""`depend_flags` of a dependency."""
_NUMBER, _COUNT = Struct(">H"), Struct(">Q")


class SiblingKind(IntEnum):
    """`sib_msg_type` of REQUEST_SIB_MSG."""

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


class Item(NamedTuple):
    """One message among several; `serial` is 0 where its sender does not count them."""

    msg_type: int
    body: Record | bytes | None
    serial: int = 0


def pack_item(item: Item, version: int) -> BufferItem:
    """Its bytes; a body may be bytes already. Raises EncodeError."""
    body = item.body if isinstance(item.body, bytes) else encode_body(item.msg_type, item.body, version)
    data = _NUMBER.pack(item.msg_type) + body + (_COUNT.pack(item.serial) if item.serial else b"")
    return BufferItem(len(data), data)


def unpack_item(item: BufferItem, version: int) -> Item:
    """The message in it. Raises DecodeError."""
    if len(item.data) < _NUMBER.size:
        raise DecodeError("REQUEST_CTLD_MULT_MSG", "number", 0, "the message type is missing")
    (msg_type,) = _NUMBER.unpack_from(item.data)
    body, end = decode_body_at(msg_type, item.data, _NUMBER.size, version)
    return Item(msg_type, body, _COUNT.unpack_from(item.data, end)[0] if len(item.data) - end == _COUNT.size else 0)
