"""Base class for the Unix sockets on which local users create and verify credentials.

One thread serves all connections, because a request is small and takes tens of microseconds. The kernel identifies the
client. Each connection has `timeout_s` for its request and response, and at most `max_connections` are open at a time.
A client error closes the connection and is counted.

Like the `Listener`, the socket belongs to the application, so restarts within the supervision tree do not affect
clients.
"""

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

from flurm.net.server.peer_credentials import peer_credentials
from flurm.portable.files import chmod_socket
from flurm.portable.sockets import MAX_SOCKET_PATH_BYTES, NO_SIGNAL
from flurm.util import inherited_fds
from flurm.util.supervised_threads import ServiceThread
from protocol.auth.message_reader import SingleMessageReader
from protocol.errors import DecodeError

MAX_CONNECTIONS = 256
TIMEOUT_S = 3.0
BACKLOG = 256

_RECV_BYTES = 65_536
_TICK_S = 0.5
_SO_PEERGROUPS = 59
_MAX_SOCKOPT_BYTES = 1024
"""The most that Python's getsockopt can read, enough for 256 groups."""

log = structlog.get_logger(__name__)

MALFORMED, TRUNCATED, TIMED_OUT, DISPLACED, FAILED = DROP_REASONS = (
    "malformed", "truncated", "timed_out", "displaced", "failed",
)  # fmt: skip
"""Why a connection was dropped: invalid request, incomplete request, timeout, eviction, internal error."""


class SocketInUseError(Exception):
    """Another process is listening on the socket path."""


class NotASocketError(Exception):
    """The socket path is occupied by another type of file."""


class UnsafeSocketPathError(Exception):
    """Other users could replace the socket with their own."""


class SocketPathTooLongError(Exception):
    """The path exceeds the length limit for Unix sockets."""


class LookupPendingError(Exception):
    """The request needs a name service lookup and must be retried when `future` completes.

    Other clients are served in the meantime, and the wait does not count toward the connection's timeout.
    """

    def __init__(self, future: Future[Any]) -> None:
        """Record the name service lookup after which the credential request must be retried."""
        self.future = future


class CredentialSocketStats(msgspec.Struct):
    """Counts of responses by request and error name, and of dropped connections by reason."""

    responses: dict[tuple[str, str], int] = msgspec.field(default_factory=dict)
    dropped: dict[str, int] = msgspec.field(default_factory=lambda: dict.fromkeys(DROP_REASONS, 0))


class PeerProcess:
    """The PID, UID and GID of the client process at the time it connected."""

    def __init__(self, connection: socket.socket) -> None:
        """Ask the kernel for the PID, UID and GID of the client of a Unix socket connection."""
        self._connection = connection
        self.pid, self.uid, self.gid = peer_credentials(connection)

    def groups(self) -> frozenset[int]:
        """Return the process's primary and supplementary groups, or its user's groups if it has too many."""
        try:
            data = self._connection.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _MAX_SOCKOPT_BYTES)
        except OSError:
            return frozenset(os.getgrouplist(pwd.getpwuid(self.uid).pw_name, self.gid))
        return frozenset((self.gid, *(gid for (gid,) in struct.iter_unpack("I", data))))


class _ClientSession:
    """One connection to a credential socket: its request, any pending user lookup and the response."""

    __slots__ = ("deadline_s", "future", "outgoing", "peer", "reader", "request", "socket")

    def __init__(self, connection: socket.socket, reader: SingleMessageReader, timeout_s: float) -> None:
        """Identify a new credential socket client, which has `timeout_s` for its request and response."""
        self.socket = connection
        self.peer = PeerProcess(connection)
        self.reader = reader
        self.request: bytes | None = None
        self.future: Future[Any] | None = None
        self.outgoing: memoryview | None = None
        self.deadline_s = time.monotonic() + timeout_s


class CredentialSocket(ABC):
    """A server that creates and verifies MUNGE or auth/slurm credentials on a Unix socket.

    It listens on `path` until it is closed. The constructor raises SocketInUseError, NotASocketError,
    UnsafeSocketPathError, SocketPathTooLongError or OSError.
    """

    NAME: str
    """The service name used in log messages."""

    def __init__(self, path: str, *, max_connections: int = MAX_CONNECTIONS, timeout_s: float = TIMEOUT_S) -> None:
        """Bind the Unix socket at `path` and start the thread that serves credential requests.

        Each connection has `timeout_s` for its request and response. Raises SocketInUseError, NotASocketError,
        UnsafeSocketPathError, SocketPathTooLongError or OSError.
        """
        self.path = path
        self.counters = CredentialSocketStats()
        self._max_connections = max_connections
        self._timeout_s = timeout_s
        self._sessions: dict[int, _ClientSession] = {}
        self._socket = _bind(path)
        self._inode = Path(path).stat().st_ino
        self._selector = selectors.DefaultSelector()
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        self._wakeup_writer.setblocking(False)
        self._selector.register(self._socket, selectors.EVENT_READ)
        self._selector.register(self._wakeup_reader, selectors.EVENT_READ)
        self._closed = self._draining = False
        self._thread = ServiceThread(f"serves the {self.NAME} socket", self._serve)
        self._thread.start()

    @abstractmethod
    def make_reader(self) -> SingleMessageReader:
        """Create the parser that assembles a new connection's request."""

    @abstractmethod
    def handle_request(self, request: bytes, peer: PeerProcess) -> bytes:
        """Return the encoded response to a request. Raises DecodeError or LookupPendingError."""

    def connection_count(self) -> int:
        """Return the number of connections that have not been answered yet."""
        return len(self._sessions)

    def close(self, *, keeps_socket: bool = False) -> None:
        """Stop serving and remove the socket file, unless another process has replaced it.

        In a restart in place or with `keeps_socket`, the current clients are answered, and new ones wait for the daemon
        that replaces this process.
        """
        if self._closed:
            return
        if keeps_socket:
            inherited_fds.keep_for_successor(self._socket)
        self._draining = keeps_socket or inherited_fds.is_handing_over()
        deadline_s = time.monotonic() + _TICK_S
        while self._draining and self._sessions and time.monotonic() < deadline_s:
            time.sleep(0.01)
        self._closed = True
        self._wake_up()
        self._thread.join(4 * _TICK_S)
        with contextlib.suppress(OSError):
            if not self._draining and Path(self.path).stat().st_ino == self._inode:
                Path(self.path).unlink()
        for session in list(self._sessions.values()):
            self._close_session(session)
        for resource in (self._socket, self._wakeup_reader, self._wakeup_writer, self._selector):
            resource.close()

    def _serve(self) -> None:
        """Run the event loop that accepts, answers and times out credential requests, until closed."""
        while not self._closed:
            for key, _ in self._selector.select(_TICK_S if self._sessions else None):
                if key.fileobj is self._socket and self._draining:
                    self._selector.unregister(self._socket)
                elif key.fileobj is self._socket:
                    self._accept()
                elif key.fileobj is self._wakeup_reader:
                    self._resume_deferred()
                else:
                    self._advance(key.data)
            self._drop_expired()

    def _wake_up(self) -> None:
        """Interrupt the serving thread's wait, so that it notices a finished lookup or a shutdown."""
        with contextlib.suppress(OSError):  # A wakeup is already pending, or the socket is closed.
            self._wakeup_writer.send(b"x")

    def _resume_deferred(self) -> None:
        """Resume the connections whose name service lookup has completed."""
        self._wakeup_reader.recv(_RECV_BYTES)
        for session in list(self._sessions.values()):
            if (future := session.future) is None or not future.done():
                continue
            if future.exception():
                self._drop(session, FAILED, repr(future.exception()))
                continue
            session.future, session.deadline_s = None, time.monotonic() + self._timeout_s
            self._selector.register(session.socket, selectors.EVENT_READ, session)
            self._advance(session)

    def _accept(self) -> None:
        """Accept one client and start serving it, evicting another connection if the limit is reached."""
        try:
            connection, _ = self._socket.accept()
        except BlockingIOError:
            return
        except OSError as error:
            log.warning(f"{self.NAME.lower()} socket: accept failed", reason=str(error))
            self._evict_one()
            return
        connection.setblocking(False)
        if len(self._sessions) >= self._max_connections:
            self._evict_one()
        session = _ClientSession(connection, self.make_reader(), self._timeout_s)
        self._sessions[connection.fileno()] = session
        self._selector.register(connection, selectors.EVENT_READ, session)
        self._advance(session)

    def _advance(self, session: _ClientSession) -> None:
        """Read, handle and respond on a connection as far as possible without blocking."""
        try:
            if session.request is None:
                self._receive(session)
            if session.request is not None and session.outgoing is None:
                self._prepare_response(session.request, session)
            if session.outgoing is not None:
                self._send(session)
        except BlockingIOError, InterruptedError:
            pass
        except DecodeError as error:
            self._drop(session, MALFORMED, str(error))
        except OSError as error:
            self._drop(session, TRUNCATED, error.strerror or str(error))
        except Exception as error:  # One client's request must not count against the thread's restart intensity.
            log.exception(f"{self.NAME.lower()} socket: request failed")
            self._drop(session, FAILED, repr(error))

    def _receive(self, session: _ClientSession) -> None:
        """Read more of a client's request, storing it once complete. Close the session at end of stream."""
        data = session.socket.recv(_RECV_BYTES)
        if not data:
            if session.reader.buffered_bytes:
                self._drop(
                    session,
                    TRUNCATED,
                    f"the client closed the connection after {session.reader.buffered_bytes} bytes of an incomplete "
                    "request",
                )
            else:
                self._close_session(session)
            return
        session.request = session.reader.feed(data)

    def _prepare_response(self, request: bytes, session: _ClientSession) -> None:
        """Build the response to a complete request, or defer the connection until its lookup completes."""
        try:
            session.outgoing = memoryview(self.handle_request(request, session.peer))
        except DecodeError:
            raise
        except LookupPendingError as pending:
            session.future = pending.future
            self._selector.unregister(session.socket)
            pending.future.add_done_callback(lambda _: self._wake_up())
            return
        except Exception as error:
            log.exception(f"{self.NAME.lower()} socket: request failed")
            self._drop(session, FAILED, repr(error))
            return
        self._selector.modify(session.socket, selectors.EVENT_WRITE, session)

    def _send(self, session: _ClientSession) -> None:
        """Write as much of a client's response as the socket takes, and close the session when it is sent."""
        assert session.outgoing is not None
        sent = session.socket.send(session.outgoing, NO_SIGNAL)
        session.outgoing = session.outgoing[sent:]
        if not session.outgoing:
            self._close_session(session)

    def _drop_expired(self) -> None:
        """Drop the connections that are past their deadline."""
        now_s = time.monotonic()
        for session in list(self._sessions.values()):
            if session.future is None and session.deadline_s <= now_s:
                self._drop(session, TIMED_OUT, f"the credential request did not complete within {self._timeout_s:g} s")

    def _evict_one(self) -> None:
        """Drop the oldest connection of the user who has the most connections."""
        sessions = self._sessions.values()
        if sessions:
            ((busiest_uid, _),) = Counter(session.peer.uid for session in sessions).most_common(1)
            oldest = next(session for session in sessions if session.peer.uid == busiest_uid)
            self._drop(oldest, DISPLACED, f"the limit of {self._max_connections} waiting connections was reached")

    def _drop(self, session: _ClientSession, kind: str, reason: str) -> None:
        """Close a client's connection unanswered, counting it under `kind` and logging `reason`."""
        self.counters.dropped[kind] += 1
        peer = session.peer
        log.info(f"{self.NAME.lower()} connection dropped", uid=peer.uid, pid=peer.pid, kind=kind, reason=reason)
        self._close_session(session)

    def _close_session(self, session: _ClientSession) -> None:
        """Stop tracking and polling a client's connection, and close it."""
        if self._sessions.pop(session.socket.fileno(), None) is not None and session.future is None:
            self._selector.unregister(session.socket)
        session.socket.close()


def find_bind_problem(path: str) -> str | None:
    """Return why this user cannot serve a credential socket at `path`, or None if it can or a server is listening."""
    try:
        with contextlib.suppress(SocketInUseError), _bind(path):
            Path(path).unlink()
    except (NotASocketError, UnsafeSocketPathError, SocketPathTooLongError, OSError) as error:
        return str(error)
    return None


def _bind(path: str) -> socket.socket:
    """Create a listening socket at `path` that all users can connect to, creating its directory if needed."""
    if len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        raise SocketPathTooLongError(f"socket path {path} is longer than {MAX_SOCKET_PATH_BYTES} bytes")
    if inherited := inherited_fds.take_unix_socket(path):
        inherited.setblocking(False)
        return inherited
    directory = Path(path).parent
    if not directory.exists():
        directory.mkdir(parents=True)
        directory.chmod(0o755)
    _check_not_world_writable(directory)
    # The lock ensures that only one of several daemons that start together serves the socket.
    with _locked(Path(f"{path}.flurm-lock")):
        _remove_stale_socket(path)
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


def _remove_stale_socket(path: str) -> None:
    """Remove a socket left by a dead process. Raise if the path is in use or is not a socket."""
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise NotASocketError(f"{path} is not a socket")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            Path(path).unlink()
        except TimeoutError as error:
            raise SocketInUseError(f"another process is listening on {path} but does not accept connections") from error
        else:
            raise SocketInUseError(f"another process is already listening on {path}")


def _check_not_world_writable(directory: Path) -> None:
    """Raise UnsafeSocketPathError if any user could rename a component of the socket's path.

    munged makes the same check, because clients would trust a substituted socket.
    """
    paths = (directory.absolute(), directory.resolve())  # As written, and with symlinks resolved.
    for ancestor in {parent for path in paths for parent in (path, *path.parents)}:
        mode = ancestor.stat().st_mode
        if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
            raise UnsafeSocketPathError(
                f"directory {ancestor} is world-writable, so it is not safe for a credential socket"
            )


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold a lock file at `path` that only this user can open, and remove it afterwards."""
    while (fd := _try_lock(path)) is None:
        pass
    try:
        yield
    finally:
        path.unlink()
        os.close(fd)


def _try_lock(path: Path) -> int | None:
    """Lock the file at `path` and return its descriptor, or None if the caller must retry.

    A retry is needed if the previous holder removed the file, or if it had to be removed because other users could open
    it. Raises OSError.
    """
    try:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    except PermissionError:
        if not path.exists():
            raise
        path.unlink(missing_ok=True)
        return None
    opened = os.fstat(fd)
    if opened.st_uid != os.geteuid() or opened.st_mode & 0o077:
        path.unlink(missing_ok=True)
    else:
        fcntl.flock(fd, fcntl.LOCK_EX)
    with contextlib.suppress(FileNotFoundError):
        if os.path.samestat(path.lstat(), opened):
            return fd
    os.close(fd)
    return None
