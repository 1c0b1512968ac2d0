"""One message from a stream, for sockets whose connections have one request."""

from __future__ import annotations

from collections.abc import Callable

__all__ = ["Collector"]


class Collector:
    """Memory grows with what arrives, never with what is announced.

    `end_of` gives the length of the whole message from its first `head_bytes`, or raises DecodeError.
    """

    def __init__(self, head_bytes: int, end_of: Callable[[bytearray], int]) -> None:
        self._head_bytes, self._end_of = head_bytes, end_of
        self._data = bytearray()

    def feed(self, data: bytes) -> bytes | None:
        """Take what came; the message once it is whole. What follows it is dropped. Raises DecodeError."""
        self._data += data
        if len(self._data) < self._head_bytes:
            return None
        end = self._end_of(self._data)
        return bytes(self._data[:end]) if len(self._data) >= end else None

    @property
    def pending(self) -> int:
        """Bytes that came."""
        return len(self._data)
