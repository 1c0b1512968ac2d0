"""Pickled messages over a private socket pair between an isolated actor's OS process and its parent.

Values are copied, with two exceptions. A socket arrives as a duplicate of its descriptor, which the receiver must
close. An object of the parent's runtime, such as a pid or a call's sender, arrives in the child as a reference.
"""

import io
import pickle
import socket
import struct
import threading
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from flurm.otp.messages import NO_REPLY

__all__ = ["METHOD", "TICK_INTERVAL_S", "Channel", "Log", "Operation", "Outcome", "Reference", "Tick", "attempt"]

TICK_INTERVAL_S: Final = 0.5
METHOD: Final = ("method",)
"""Stands for the value of an attribute that must be called in the parent."""
MAX_SOCKETS: Final = 16
_HEADER = struct.Struct(">Q")
_SMALL_BYTES = 1 << 16


class Reference(NamedTuple):
    """The number under which the parent keeps an object for the child, and the object's `repr`."""

    number: int
    text: str


class Operation(NamedTuple):
    """The child's request to call a method of an object in the parent. Number 0 expects no Outcome."""

    number: int
    target: Any
    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Outcome(NamedTuple):
    """The result of a callback or an Operation: a value, or the exception that it raised."""

    number: int
    value: Any = None
    error: BaseException | None = None

    def unwrap(self) -> Any:
        """Return the value or raise the exception."""
        if self.error is not None:
            raise self.error
        return self.value


class Tick(NamedTuple):
    """The child's sign of life. It counts the receipts of each Reference that the child no longer needs."""

    released: list[tuple[int, int]]


class Log(NamedTuple):
    """A log event of the child, for the parent's log."""

    level: str
    fields: dict[str, Any]


def attempt(number: int, work: Callable[[], Any]) -> Outcome:
    """Return the outcome of `work()`. This includes ProcessExit, which must unwind the other side's stack."""
    try:
        return Outcome(number, work())
    except BaseException as error:
        return Outcome(number, error=error)


class Channel:
    """One end of a socket pair. Any thread may send, and one thread receives."""

    def __init__(
        self,
        sock: socket.socket,
        kinds: tuple[type, ...],
        to_reference: Callable[[Any], Reference],
        from_reference: Callable[[Reference], Any],
    ) -> None:
        """Wrap a blocking socket. Instances of `kinds` are sent as references, which the functions convert."""
        self.socket = sock
        self._kinds, self._to_reference, self._from_reference = kinds, to_reference, from_reference
        self._send_lock = threading.Lock()

    def send(self, message: Any) -> None:
        """Send a message. Raises OSError, or pickle's exception before anything is sent."""
        buffer, fds = io.BytesIO(), list[int]()

        def identify(value: Any) -> Any:
            if isinstance(value, self._kinds):
                return tuple(self._to_reference(value))
            if type(value) is socket.socket:
                fds.append(value.fileno())
                return len(fds) - 1
            return "no reply" if value is NO_REPLY else None

        pickler = _Pickler(buffer, pickle.HIGHEST_PROTOCOL)
        pickler.identify = identify
        pickler.dump(message)
        if len(fds) > MAX_SOCKETS:
            raise pickle.PicklingError(f"a message has {len(fds)} sockets, but at most {MAX_SOCKETS} can be passed")
        data = buffer.getbuffer()
        with self._send_lock:
            first = _HEADER.pack(len(data)) + data[:_SMALL_BYTES]
            sent = socket.send_fds(self.socket, [first], fds) if fds else 0
            self.socket.sendall(first[sent:])
            if len(data) > _SMALL_BYTES:
                self.socket.sendall(data[_SMALL_BYTES:])

    def send_outcome(self, outcome: Outcome) -> None:
        """Send an outcome, or an error in its place if it cannot be pickled. Raises OSError."""
        try:
            self.send(outcome)
        except OSError:
            raise
        except Exception as error:
            what = "result" if outcome.error is None else f"exception {outcome.error!r}"
            self.send(Outcome(outcome.number, error=TypeError(f"cannot copy the {what} to another process: {error}")))

    def receive(self, await_data: Callable[[], None] = lambda: None) -> Any:
        """Return the next message, calling `await_data` before each read. Raises EOFError or OSError."""
        await_data()
        header, fds, _, _ = socket.recv_fds(self.socket, _HEADER.size, MAX_SOCKETS)
        sockets = [socket.socket(fileno=fd) for fd in fds]
        for sock in sockets:
            sock.set_inheritable(False)
        (size,) = _HEADER.unpack(header + self._read(_HEADER.size - len(header), await_data))

        def resolve(identity: Any) -> Any:
            if isinstance(identity, tuple):
                return self._from_reference(Reference(*identity))
            return sockets[identity] if isinstance(identity, int) else NO_REPLY

        unpickler = _Unpickler(io.BytesIO(self._read(size, await_data)))
        unpickler.resolve = resolve
        return unpickler.load()

    def _read(self, size: int, await_data: Callable[[], None]) -> bytes:
        """Read exactly `size` bytes. Raises EOFError or OSError."""
        parts = []
        while size:
            try:
                part = self.socket.recv(min(size, 1 << 20), socket.MSG_DONTWAIT)
            except BlockingIOError:
                await_data()
                part = self.socket.recv(min(size, 1 << 20))
            if not part:
                raise EOFError
            parts.append(part)
            size -= len(part)
        return b"".join(parts)


def _resolve(identity: Any) -> Any:
    """Stand in a pickle for the function that `_Unpickler` substitutes."""
    raise pickle.UnpicklingError("only a channel can resolve a reference")


def _rebuild_exception(kind: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    """Create an exception without its constructor, whose parameters may differ from `args`."""
    error = kind.__new__(kind)
    error.args = args
    return error


class _Pickler(pickle.Pickler):
    """A pickler that replaces sockets and references. Unlike `persistent_id`, its hook skips the built-in types."""

    identify: Callable[[Any], Any]

    def reducer_override(self, value: Any) -> Any:
        """Return how to rebuild a value that needs special treatment."""
        if (identity := self.identify(value)) is not None:
            return _resolve, (identity,)
        if isinstance(value, BaseException) and type(value).__module__ != "builtins":
            return _rebuild_exception, (type(value), value.args), vars(value)
        return NotImplemented


class _Unpickler(pickle.Unpickler):
    """An unpickler that restores what `_Pickler` has replaced."""

    resolve: Callable[[Any], Any]

    def find_class(self, module: str, name: str) -> Any:
        """Return the global with this name."""
        return self.resolve if (module, name) == (__name__, "_resolve") else super().find_class(module, name)
