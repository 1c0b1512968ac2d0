"""A socket at which the users of this machine get credentials, and have those of others checked.

One thread serves all connections: a request is small, and answering it costs some ten microseconds. Who asks is what
the kernel says of the peer. A connection has `patience_s` for its request and the answer; there are at most
`max_connections` at a time, and when one more comes the oldest goes of the user who has most. What a peer does wrong
closes its connection and is counted. An answer that needs the name service is put off (`NotYet`): others are served
meanwhile, and the wait is not held against the connection.

A socket at which somebody answers is left alone (`SocketInUse`); one that a dead process left behind is replaced, under
a lock, so that of several daemons that start together one serves. Nobody but the daemon's user can open the lock. Where
others may write to the directory there is no socket, as with munged: they could put one of their own in its place, and
would be believed. Like the `Listener` it belongs to the application: whatever is restarted inside the tree, clients
keep their credentials.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import pwd
import selectors
import socket
import stat
import struct
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import msgspec
import structlog

from actors.net.peer_credentials import peer_credentials
from flurm.portable.files import chmod_socket
from flurm.portable.sockets import LONGEST_PATH, NO_SIGNAL
from flurm.threads import helper
from protocol.auth.collecting import Collector
from protocol.errors import DecodeError

__all__ = ["CredentialSocket", "NotASocket", "NotSafe", "NotYet", "PathTooLong", "Peer", "SocketInUse"]

MAX_CONNECTIONS = 256
PATIENCE_S = 3.0
BACKLOG = 256

_READ = 65_536
_TICK_S = 0.5
_SO_PEERGROUPS = 59
_LONGEST_OPTION = 1024
"""Python asks for no more; 256 groups."""

log = structlog.get_logger(__name__)

MALFORMED, TRUNCATED, TIMED_OUT, DISPLACED, FAILED = DROPPED = (
    "malformed", "truncated", "timed_out", "displaced", "failed",
)  # fmt: skip
"""Not a request; ended inside one; took too long; went to make room for others; a fault of ours."""


class SocketInUse(Exception):
    """Somebody answers there."""


class NotASocket(Exception):
    """Something else lies at the path."""


class NotSafe(Exception):
    """Others could put a socket of their own there."""


class PathTooLong(Exception):
    """No unix socket can have this path."""


class NotYet(Exception):
    """Ask again when `awaited` is done."""

    def __init__(self, awaited: Future[Any]) -> None:
        self.awaited = awaited


class Counters(msgspec.Struct):
    """What the socket has seen: answers by request and error name, connections without an answer by why."""

    answers: dict[tuple[str, str], int] = msgspec.field(default_factory=dict)
    dropped: dict[str, int] = msgspec.field(default_factory=lambda: dict.fromkeys(DROPPED, 0))


class Peer:
    """The process at the other end, as it was when it connected."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self.pid, self.uid, self.gid = peer_credentials(connection)

    def groups(self) -> frozenset[int]:
        """Its group and the supplementary ones; where those are too many, the ones that its user should have."""
        try:
            data = self._connection.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _LONGEST_OPTION)
        except OSError:
            return frozenset(os.getgrouplist(pwd.getpwuid(self.uid).pw_name, self.gid))
        return frozenset((self.gid, *(number for (number,) in struct.iter_unpack("I", data))))


class _Conversation:
    """One connection: its `request` comes in, something may be `awaited`, then `outgoing` goes out."""

    __slots__ = ("awaited", "deadline_s", "outgoing", "peer", "reader", "request", "socket")

    def __init__(self, connection: socket.socket, reader: Collector, patience_s: float) -> None:
        self.socket = connection
        self.peer = Peer(connection)
        self.reader = reader
        self.request: bytes | None = None
        self.awaited: Future[Any] | None = None
        self.outgoing: memoryview | None = None
        self.deadline_s = time.monotonic() + patience_s


class CredentialSocket(ABC):
    """Serves `path` until `close`. Raises SocketInUse, NotASocket, NotSafe, PathTooLong, OSError."""

    NAME: str
    """What people call it."""

    def __init__(self, path: str, *, max_connections: int = MAX_CONNECTIONS, patience_s: float = PATIENCE_S) -> None:
        self.path = path
        self.counters = Counters()
        self._most = max_connections
        self._patience_s = patience_s
        self._conversations: dict[int, _Conversation] = {}
        self._socket = _bind(path)
        self._inode = Path(path).stat().st_ino
        self._selector = selectors.DefaultSelector()
        self._wake, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        self._selector.register(self._socket, selectors.EVENT_READ)
        self._selector.register(self._wake, selectors.EVENT_READ)
        self._closed = False
        self._thread = helper(f"serves the {self.NAME} socket", self._serve)
        self._thread.start()

    @abstractmethod
    def reader(self) -> Collector:
        """For the request of a new connection."""

    @abstractmethod
    def answer(self, request: bytes, peer: Peer) -> bytes:
        """What is said to it. Raises DecodeError, NotYet."""

    def waiting(self) -> int:
        """Connections that have no answer yet."""
        return len(self._conversations)

    def close(self) -> None:
        """Stop serving and remove the socket, unless somebody else has replaced it."""
        if self._closed:
            return
        self._closed = True
        self._wake_up()
        self._thread.join(4 * _TICK_S)
        with contextlib.suppress(OSError):
            if Path(self.path).stat().st_ino == self._inode:
                Path(self.path).unlink()
        for conversation in list(self._conversations.values()):
            self._end(conversation)
        for each in (self._socket, self._wake, self._waker, self._selector):
            each.close()

    def _serve(self) -> None:
        while not self._closed:
            for key, _ in self._selector.select(_TICK_S if self._conversations else None):
                if key.fileobj is self._socket:
                    self._accept()
                elif key.fileobj is self._wake:
                    self._take_up()
                else:
                    self._proceed(key.data)
            self._sweep()

    def _wake_up(self) -> None:
        with contextlib.suppress(OSError):  # it has enough to wake it, or is closed
            self._waker.send(b"x")

    def _take_up(self) -> None:
        """Go on with those who were put off and need wait no longer."""
        self._wake.recv(_READ)
        for conversation in list(self._conversations.values()):
            if (awaited := conversation.awaited) is None or not awaited.done():
                continue
            if awaited.exception():
                self._drop(conversation, FAILED, repr(awaited.exception()))
                continue
            conversation.awaited, conversation.deadline_s = None, time.monotonic() + self._patience_s
            self._selector.register(conversation.socket, selectors.EVENT_READ, conversation)
            self._proceed(conversation)

    def _accept(self) -> None:
        try:
            connection, _ = self._socket.accept()
        except BlockingIOError:
            return
        except OSError as error:
            log.warning(f"{self.NAME.lower()} socket: accept failed", reason=str(error))
            self._displace()
            return
        connection.setblocking(False)
        if len(self._conversations) >= self._most:
            self._displace()
        conversation = _Conversation(connection, self.reader(), self._patience_s)
        self._conversations[connection.fileno()] = conversation
        self._selector.register(connection, selectors.EVENT_READ, conversation)
        self._proceed(conversation)

    def _proceed(self, conversation: _Conversation) -> None:
        """Go as far with a connection as it goes now."""
        try:
            if conversation.request is None:
                self._receive(conversation)
            if conversation.request is not None and conversation.outgoing is None:
                self._answer(conversation.request, conversation)
            if conversation.outgoing is not None:
                self._send(conversation)
        except (BlockingIOError, InterruptedError):
            pass
        except DecodeError as error:
            self._drop(conversation, MALFORMED, str(error))
        except OSError as error:
            self._drop(conversation, TRUNCATED, error.strerror or str(error))

    def _receive(self, conversation: _Conversation) -> None:
        data = conversation.socket.recv(_READ)
        if not data:
            if conversation.reader.pending:
                self._drop(
                    conversation,
                    TRUNCATED,
                    f"the client closed the connection after {conversation.reader.pending} bytes of an incomplete "
                    "request",
                )
            else:
                self._end(conversation)
            return
        conversation.request = conversation.reader.feed(data)

    def _answer(self, request: bytes, conversation: _Conversation) -> None:
        try:
            conversation.outgoing = memoryview(self.answer(request, conversation.peer))
        except DecodeError:
            raise
        except NotYet as put_off:
            conversation.awaited = put_off.awaited
            self._selector.unregister(conversation.socket)
            put_off.awaited.add_done_callback(lambda _: self._wake_up())
            return
        except Exception as error:
            log.exception(f"{self.NAME.lower()} socket: request failed")
            self._drop(conversation, FAILED, repr(error))
            return
        self._selector.modify(conversation.socket, selectors.EVENT_WRITE, conversation)

    def _send(self, conversation: _Conversation) -> None:
        assert conversation.outgoing is not None
        sent = conversation.socket.send(conversation.outgoing, NO_SIGNAL)
        conversation.outgoing = conversation.outgoing[sent:]
        if not conversation.outgoing:
            self._end(conversation)

    def _sweep(self) -> None:
        """Drop who has been at it for too long."""
        now_s = time.monotonic()
        for conversation in list(self._conversations.values()):
            if conversation.awaited is None and conversation.deadline_s <= now_s:
                self._drop(
                    conversation, TIMED_OUT, f"the credential request did not complete within {self._patience_s:g} s"
                )

    def _displace(self) -> None:
        waiting = self._conversations.values()
        if waiting:
            ((crowd, _),) = Counter(each.peer.uid for each in waiting).most_common(1)
            oldest = next(each for each in waiting if each.peer.uid == crowd)
            self._drop(oldest, DISPLACED, f"the limit of {self._most} waiting connections was reached")

    def _drop(self, conversation: _Conversation, kind: str, reason: str) -> None:
        self.counters.dropped[kind] += 1
        peer = conversation.peer
        log.info(f"{self.NAME.lower()} connection dropped", uid=peer.uid, pid=peer.pid, kind=kind, reason=reason)
        self._end(conversation)

    def _end(self, conversation: _Conversation) -> None:
        if self._conversations.pop(conversation.socket.fileno(), None) is not None and conversation.awaited is None:
            self._selector.unregister(conversation.socket)
        conversation.socket.close()


def _bind(path: str) -> socket.socket:
    """A listening socket at `path` that everybody may connect to, in a directory that everybody may enter."""
    if len(os.fsencode(path)) > LONGEST_PATH:
        raise PathTooLong(f"socket path {path} is longer than {LONGEST_PATH} bytes")
    directory = Path(path).parent
    if not directory.exists():
        directory.mkdir(parents=True)
        directory.chmod(0o755)
    _check_writers(directory)
    with _locked(Path(f"{path}.flurm-lock")):
        _make_way(path)
        bound = socket.socket(socket.AF_UNIX)
        try:
            bound.setblocking(False)
            bound.bind(path)
            chmod_socket(path, 0o666)
            bound.listen(BACKLOG)
        except OSError:
            bound.close()
            raise
    return bound


def _make_way(path: str) -> None:
    """Remove the socket of a process that is no more."""
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise NotASocket(f"{path} is not a socket")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            Path(path).unlink()
        except TimeoutError as error:
            raise SocketInUse(f"another process is listening on {path} but does not accept connections") from error
        else:
            raise SocketInUse(f"another process is already listening on {path}")


def _check_writers(directory: Path) -> None:
    """Raises NotSafe where everybody may rename what lies on the way to the socket."""
    ways = (directory.absolute(), directory.resolve())  # as it is written, and where links lead
    for each in {above for way in ways for above in (way, *way.parents)}:
        mode = each.stat().st_mode
        if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
            raise NotSafe(f"directory {each} is world-writable, so it is not safe for a credential socket")


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold the lock file at `path`, which is there only meanwhile."""
    while (handle := _lock(path)) is None:
        pass
    try:
        yield
    finally:
        path.unlink()
        os.close(handle)


def _lock(path: Path) -> int | None:
    """A descriptor of the locked file; None where it has gone meanwhile, or had to: who had it before us has removed
    it, or others can open it too. Raises OSError."""
    try:
        handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    except PermissionError:
        if not path.exists():
            raise
        path.unlink(missing_ok=True)
        return None
    mine = os.fstat(handle)
    if mine.st_uid != os.geteuid() or mine.st_mode & 0o077:
        path.unlink(missing_ok=True)
    else:
        fcntl.flock(handle, fcntl.LOCK_EX)
    with contextlib.suppress(FileNotFoundError):
        if os.path.samestat(path.lstat(), mine):
            return handle
    os.close(handle)
    return None
