"""The message that carries many reading requests to one node, for commands that visit each task of an array.

The node authorizes and serves each item as if it had come alone. It may leave any item unanswered, and the client then
sends that one alone.
"""

from typing import Annotated

import msgspec

from protocol.request import Request

MAX_ITEMS, MAX_REPLY_BYTES, MAX_ITEM_BYTES = 1000, 4 << 20, 512 << 10


class Item(msgspec.Struct, frozen=True, array_like=True):
    """The address and data of a request in `protocol.extensions`."""

    address: str
    data: bytes = b""


class ReadBatch(msgspec.Struct, Request[bytes]):
    """A request for output, files and copies. The reply is MessagePack for an `Answer` or None for each item.

    The node stops once it has read `max_bytes`, and leaves out an answer that is longer than `MAX_ITEM_BYTES`.
    """

    items: Annotated[list[Item], msgspec.Meta(max_length=MAX_ITEMS)]
    max_bytes: Annotated[int, msgspec.Meta(ge=0, le=MAX_REPLY_BYTES)] = MAX_REPLY_BYTES


class Answer(msgspec.Struct, array_like=True):
    """An error number, or else the address and data of the reply to an item."""

    error: int = 0
    address: bytes | None = None
    data: bytes = b""
