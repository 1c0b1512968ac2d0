"""Buffering of a single message, for sockets that serve one request per connection."""

from collections.abc import Callable


class SingleMessageReader:
    """A buffer that accumulates stream data until it holds one complete message.

    Memory grows with the bytes received, never with the declared length. `get_length` returns the total message length
    from the first `header_size` bytes, or raises DecodeError.
    """

    def __init__(self, header_size: int, get_length: Callable[[bytearray], int]) -> None:
        """Start an empty buffer for one message.

        `get_length` returns the total message length from the first `header_size` bytes, or raises DecodeError.
        """
        self._header_size, self._get_length = header_size, get_length
        self._data = bytearray()

    def feed(self, data: bytes) -> bytes | None:
        """Buffer `data` and return the message if it is complete, or None.

        Bytes after the message are ignored. Raises DecodeError.
        """
        self._data += data
        if len(self._data) < self._header_size:
            return None
        end = self._get_length(self._data)
        return bytes(self._data[:end]) if len(self._data) >= end else None

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes received so far."""
        return len(self._data)
