"""The ways in which a request of `flurm.trees.messages` reaches another process, and how it fails."""

import errno
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, Self

import msgspec

from flurm.trees import messages
from flurm.trees.messages import Done, Get, Missing, Put, encode
from protocol.request import Request, reply_type

if TYPE_CHECKING:
    from concurrent.futures import Future

MAX_MESSAGE_BYTES = 8 << 20
MAX_IN_FLIGHT = 3

Exchange = Callable[[bytes], bytes]
"""Sends an encoded request and returns the encoded reply. It is thread-safe."""


class Call(Protocol):
    """The way to one copy, or to one directory."""

    def __call__[Reply](self, request: Request[Reply], /) -> Reply:
        """Perform a request. Raises CopyError, for a `Put` possibly in a later call."""


class CopyError(Exception):
    """A request was refused, or its receiver cannot be reached."""

    def __init__(self, number: int, text: str) -> None:
        """Store an errno and the explanation."""
        super().__init__(text)
        self.number = number

    def encode(self) -> bytes:
        """Return the reply that reports this error."""
        return encode({"error": str(self), "errno": self.number})


def decode_reply[Reply](reply: bytes, kind: type[Reply]) -> Reply:
    """Parse a reply. Raises CopyError if it reports a failure."""
    try:
        if "error" not in (fields := messages.split(reply)):
            return msgspec.convert(fields, kind)
        error = CopyError(int(fields.get("errno", errno.EIO)), str(fields["error"])[:5000])
    except (ValueError, TypeError) as problem:
        error = CopyError(errno.EBADMSG, f"the reply is invalid: {problem}")
    raise error


def answer(message: bytes, kind: Any, perform: Callable[[Any], object]) -> bytes:
    """Decode a request of a union, perform it, and return the encoded reply or error."""
    try:
        return encode(perform(messages.decode(message, kind)))
    except CopyError as error:
        return error.encode()
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        return CopyError(errno.EINVAL, f"the request is invalid: {error}").encode()


def reuse_buffers() -> None:
    """Let this process keep the memory of a few messages, since new pages cost more than copying into them."""
    from flurm.portable.kernel import tune_malloc  # A process that only makes calls starts faster without.

    tune_malloc(MAX_MESSAGE_BYTES, chunks=12)


def direct(exchange: Exchange) -> Call:
    """Return the thread-safe `Call` that waits for each reply."""

    def call[Reply](request: Request[Reply], /) -> Reply:
        return decode_reply(exchange(encode(request)), reply_type(type(request)))

    return call


class Pipeline:
    """A `Call` for one thread that does not wait for the reply to a `Put`. A commit waits for all earlier ones."""

    def __init__(self, exchange: Exchange) -> None:
        """Prepare to send through `exchange`. Use the result as a context manager."""
        from flurm.util.threads import create_thread_pool  # A process that only makes calls starts faster without.

        self._call, self._pool = direct(exchange), create_thread_pool("sends a copy", MAX_IN_FLIGHT)
        self._puts: deque[Future[Done]] = deque()

    def __enter__(self) -> Self:
        """Return the pipeline."""
        return self

    def __exit__(self, *_: object) -> None:
        """Wait for the requests in flight."""
        self._pool.shutdown(cancel_futures=True)

    def __call__(self, request: Request[Any], /) -> Any:
        """Perform a request. Raises CopyError."""
        if isinstance(request, Put):
            self._wait(MAX_IN_FLIGHT - 1)
            self._puts.append(self._pool.submit(self._call, request))
            return Done()
        if not isinstance(request, Get | Missing):
            self._wait(0)
        return self._call(request)

    def _wait(self, remaining: int) -> None:
        try:
            while len(self._puts) > remaining:
                self._puts.popleft().result()
        except CopyError:
            while self._puts:  # They belong to the attempt that has now failed.
                self._puts.pop().exception()
            raise
