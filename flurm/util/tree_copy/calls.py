"""Requests to the holder of a copy. They have the format of `flurm.util.file_copy.operations`."""

import errno
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Self

from flurm.util.file_copy.operations import Fields, Message, decode, encode

if TYPE_CHECKING:
    from concurrent.futures import Future

BLOB_BYTES = 4 << 20
MAX_MESSAGE_BYTES = BLOB_BYTES + (1 << 20)
MAX_IN_FLIGHT = 3

Call = Callable[[Fields, bytes], Message]
"""Performs an operation on one copy and returns the reply. Raises CopyError, for a `put` possibly in a later call."""
Exchange = Callable[[bytes], bytes]
"""Sends an encoded request to a holder and returns the encoded reply. It is thread-safe, and raises CopyError."""


class CopyError(Exception):
    """A holder has refused an operation or cannot be reached."""

    def __init__(self, number: int, text: str) -> None:
        """Store an errno and the explanation."""
        super().__init__(text)
        self.number = number

    def encode(self) -> bytes:
        """Return the reply that reports this error."""
        return encode({"error": str(self), "errno": self.number})


def decode_reply(reply: bytes) -> Message:
    """Parse a holder's reply. Raises CopyError if it reports a failure."""
    try:
        fields, data = decode(reply)
    except ValueError as error:
        raise CopyError(errno.EBADMSG, f"the reply is invalid: {error}") from None
    if "error" in fields:
        raise CopyError(fields.get("errno", errno.EIO), str(fields["error"]))
    return fields, data


def direct(exchange: Exchange) -> Call:
    """Return the thread-safe `Call` that waits for each reply."""
    return lambda request, data: decode_reply(exchange(encode(request, data)))


class Pipeline:
    """A `Call` for one thread that does not wait for the reply to a `put`. A commit waits for all earlier ones."""

    def __init__(self, exchange: Exchange) -> None:
        """Prepare to send through `exchange`. Use the result as a context manager."""
        from flurm.util.threads import create_thread_pool  # A process that only makes calls starts faster without.

        self._exchange, self._pool = exchange, create_thread_pool("sends a copy", MAX_IN_FLIGHT)
        self._puts: deque[Future[bytes]] = deque()

    def __enter__(self) -> Self:
        """Return the pipeline."""
        return self

    def __exit__(self, *_: object) -> None:
        """Wait for the requests in flight."""
        self._pool.shutdown(cancel_futures=True)

    def __call__(self, request: Fields, data: bytes) -> Message:
        """Perform an operation. Raises CopyError."""
        return decode_reply(self.forward(request["do"], encode(request, data)))

    def forward(self, operation: str, request: bytes) -> bytes:
        """Send an encoded request, and return the encoded reply. Raises CopyError."""
        if operation not in ("get", "missing"):
            self._wait(MAX_IN_FLIGHT - 1 if operation == "put" else 0)
        if operation != "put":
            return self._exchange(request)
        self._puts.append(self._pool.submit(self._exchange, request))
        return encode({})

    def _wait(self, remaining: int) -> None:
        try:
            while len(self._puts) > remaining:
                decode_reply(self._puts.popleft().result())
        except CopyError:
            while self._puts:  # They belong to the attempt that has now failed.
                self._puts.pop().exception()
            raise
