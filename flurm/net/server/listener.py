"""Listening sockets shared by many connection handlers.

Each handler polls the sockets itself. The kernel wakes one per new connection, which accepts, reads and serves the
request without passing it between threads. A connection is handed to the `PartialRequestWatcher` if its frame is
incomplete after `INLINE_READ_TIMEOUT_S`, or immediately if no other handler is idle. A handler is woken when the frame
is complete. If all requests together exceed `max_request_memory` bytes, the largest one's connection is closed.

flurmd and flurmdbd work this way. The controller's handlers have no threads of their own and use
`flurm.controller.rpc.acceptor`.

The listener belongs to the application. When handlers crash or the protocol supervision tree restarts, the sockets stay
open and clients wait in the backlog.
"""

import contextlib
import socket
import threading
import time
from collections import deque
from typing import Any, NamedTuple

import msgspec
import structlog

from flurm.net.server.partial_requests import (
    DROP_REASONS,
    MEMORY,
    OVERSIZED,
    TRUNCATED,
    PartialRequest,
    PartialRequestWatcher,
)
from flurm.net.server.request_memory import MemoryAccount, RequestMemory, largest_account
from flurm.net.server.slurm_port_http import ProbeService
from flurm.net.server.sockets import accept_connection, bind_sockets, recv_available
from flurm.net.server.tls_connections import ServerConnection, ServerIdentity
from flurm.portable.polling import POLL_EXCLUSIVE, Poller, WakeupFd, create_poller
from flurm.portable.sockets import admit_new_connections, drop_new_connections
from flurm.util import inherited_fds
from flurm.util.tls_socket import Session, starts_handshake
from protocol.errors import DecodeError

BACKLOG = 4096
MIN_READ_BYTES = 65_536
MAX_READ_BYTES = 1 << 20
IDLE_TIMEOUT_S = 60.0
INLINE_READ_TIMEOUT_S = 0.02
DRAIN_POLL_S = 0.005
SILENT_CLIENT_TIMEOUT_S = 2.0
"""How long a handover waits for a client that has connected and may still be fetching its credential."""

log = structlog.get_logger(__name__)


class IncomingRequest(NamedTuple):
    """A complete request frame and the connection to reply on."""

    connection: Any
    """The client's socket, or a `ForwardedConnection` back to the forwarding controller."""
    peer: tuple[str, int]
    data: bytes
    account: MemoryAccount
    forwarded: Any = None
    """The controller's `ForwardedRequest`, if another controller forwarded the request. Opaque to the listener."""
    rpc_request: Any = None
    """The controller's `RpcRequest`, if the request comes back from its user's queue. Opaque to the listener."""

    def __repr__(self) -> str:
        """Describe the request for a crash report or a trace, without its content, which may hold secrets."""
        return f"IncomingRequest(peer={self.peer!r}, bytes={len(self.data)}, rpc_request={self.rpc_request!r})"


class ListenerStats(msgspec.Struct):
    """Counts of a listener's accepted connections, complete frames and dropped connections."""

    accepted: int = 0
    frames: int = 0
    dropped: dict[str, int] = msgspec.field(default_factory=lambda: dict.fromkeys(DROP_REASONS, 0))
    """Connections closed without a complete request, by reason."""


class Listener:
    """A TCP listener on `ports` consecutive ports that hands complete request frames to handlers.

    Until `open` is called, clients wait in the backlog. If `waits` is false they are refused instead, and try another
    controller.
    """

    http: ProbeService | None = None
    """The service that answers HTTP requests on these ports, if any."""
    identity: ServerIdentity | None = None
    """The certificate for clients that start with a TLS handshake, if the host has joined a cluster."""

    def __init__(
        self,
        host: str,
        port: int,
        *,
        ports: int = 1,
        in_each_family: bool = False,
        max_message: int,
        max_connections: int = 8192,
        max_memory: int = 1 << 30,
        idle_s: float = IDLE_TIMEOUT_S,
        waits: bool = True,
    ) -> None:
        """Bind `ports` consecutive TCP ports for Slurm RPCs, and start watching for incomplete requests.

        `max_message` limits one request's bytes, and `max_memory` those of all requests. At most `max_connections`
        clients may be waiting, and each has `idle_s` to send its request. Until `open` is called, clients wait in the
        backlog, or are refused if `waits` is false. `in_each_family` binds both IPv4 and IPv6.
        """
        self.counters = ListenerStats()
        self.memory = RequestMemory(max_memory)
        self.max_message = max_message
        self._idle_handlers = 0
        self._closed = self._draining = False
        self._open = threading.Event()
        sockets = bind_sockets(host, range(port, port + ports), in_each_family=in_each_family)
        self._sockets = {sock.fileno(): sock for sock in sockets}
        self._is_listening = False
        if waits:
            self._listen()
        self.address: tuple[str, int] = next(iter(self._sockets.values())).getsockname()[:2]
        self._ready: deque[IncomingRequest] = deque()
        self._ready_signal = WakeupFd()
        self._local = threading.local()
        self._watcher = self._make_watcher(max_connections, idle_s)

    def _make_watcher(self, max_connections: int, idle_s: float) -> PartialRequestWatcher:
        """Start the watcher that reads up to `max_connections` incomplete requests, for `idle_s` each."""
        return PartialRequestWatcher(self, max_connections, idle_s)

    def _update_accepting(self) -> None:
        """Let a subclass react when the listener starts or stops accepting. The sockets are still listening."""

    def open(self) -> None:
        """Start handing out requests, or resume after `refuse`."""
        if not (self._open.is_set() or self._draining):
            self._listen()
            self._open.set()
            self._update_accepting()

    def _listen(self) -> None:
        """Put the bound sockets into the listening state, so that the kernel queues new connections."""
        self._is_listening = True
        for sock in self._sockets.values():
            sock.listen(BACKLOG)
            admit_new_connections(sock)

    @property
    def is_open(self) -> bool:
        """Whether the listener is serving clients."""
        return self._open.is_set()

    @property
    def is_draining(self) -> bool:
        """Whether the daemon is about to stop, and waits for its last replies."""
        return self._draining

    def refuse(self) -> bool:
        """Make the kernel refuse new connections until `open`, so that clients fail over immediately.

        The ports stay bound and existing connections are served. Return False if clients were already being refused.
        """
        if not self._is_listening or self._draining:
            return False
        if inherited_fds.is_handing_over() and not self.is_open:  # This would reset the clients in the backlog.
            return False
        self._is_listening = False
        self._open.clear()
        self._update_accepting()
        for sock in self._sockets.values():
            sock.shutdown(socket.SHUT_RDWR)
        return True

    def drain(self, timeout_s: float) -> bool:
        """Stop accepting permanently, and wait until the connected clients have been answered.

        New clients are refused and try another controller. Connections that send nothing are not waited for. Return
        False if some are unanswered after `timeout_s`.
        """
        self._draining = True
        self._update_accepting()
        for sock in self._sockets.values():
            self._accept_backlog(sock)  # Drain first, to shorten the time in which new clients are ignored.
            drop_new_connections(sock)
            self._accept_backlog(sock)
            sock.close()  # This also removes it from every thread's epoll.
        return self._await_replies(timeout_s, 0.0)

    def hand_over(self, timeout_s: float, *, has_alternatives: bool = False) -> bool:
        """Drain like `drain`, but leave the sockets listening for the next release.

        New clients wait in the backlog. If there are other controllers, their connection attempts are left unanswered
        instead, so that they either connect after the restart or fail over, however long the restart takes.
        """
        self._draining = True
        self._update_accepting()
        if has_alternatives:
            for sock in self._sockets.values():
                drop_new_connections(sock)
            time.sleep(INLINE_READ_TIMEOUT_S)  # Let the handshakes in progress complete.
            for sock in self._sockets.values():
                self._accept_backlog(sock)
        return self._await_replies(timeout_s, SILENT_CLIENT_TIMEOUT_S)

    def _await_replies(self, timeout_s: float, silent_s: float) -> bool:
        """Wait until the accepted clients are answered, and for `silent_s` also for those that have sent nothing."""
        start_s = time.monotonic()
        while (
            (elapsed_s := time.monotonic() - start_s) < 2 * INLINE_READ_TIMEOUT_S
            or (elapsed_s < silent_s and self.partial_count())
            or self._has_pending_clients()
        ):
            if elapsed_s > timeout_s:
                return False
            time.sleep(DRAIN_POLL_S)
        return True

    def _has_pending_clients(self) -> bool:
        """Return whether any request is buffered, or a client has just connected and not yet sent anything."""
        return self.memory.used_bytes > 0 or self._watcher.has_new_connections()

    def _accept_backlog(self, listening: socket.socket) -> None:
        """Accept the connections in a socket's backlog, and have their requests read in the background."""
        for _ in range(BACKLOG):
            try:
                connection, peer = accept_connection(listening)
            except OSError:
                return
            self.counters.accepted += 1
            self._watcher.add(PartialRequest(connection, peer, self.max_message))

    def partial_count(self) -> int:
        """Return the number of connections whose request is incomplete."""
        return sum(not partial.is_idle for partial in self._watcher.partials.copy().values())

    def next(self, timeout_s: float) -> IncomingRequest | None:
        """Return the next complete request, or None on timeout."""
        if not self._open.wait(timeout_s):
            return None
        deadline_s = time.monotonic() + timeout_s
        while not self._closed:
            self._idle_handlers += 1
            try:
                events = self._thread_poller().poll(max(0.0, deadline_s - time.monotonic()))
            finally:
                self._idle_handlers -= 1
            for fd in self._fair_order([fd for fd, _ in events]):
                if self._draining and fd in self._sockets:
                    with contextlib.suppress(OSError):  # `drain` may have closed it.
                        self._thread_poller().unregister(fd)
                    continue
                incoming = (
                    self._take_completed() if fd == self._ready_signal.fileno() else self._accept(self._sockets[fd])
                )
                if incoming is not None:
                    self._local.last = fd
                    return incoming
            if time.monotonic() >= deadline_s:
                break
        return None

    def close(self) -> None:
        """Stop listening and drop incomplete requests. A waiting handler notices within its timeout."""
        self._closed = True
        self._update_accepting()
        self._watcher.close()
        for sock in self._sockets.values():
            sock.close()

    def on_frame_complete(self, partial: PartialRequest, frame: bytes) -> None:
        """Queue the completed frame of a watched connection and wake one handler."""
        self.counters.frames += 1
        self.enqueue(IncomingRequest(partial.socket, partial.peer, frame, partial))

    def enqueue(self, incoming: IncomingRequest) -> None:
        """Queue a complete request and wake one handler."""
        self._ready.append(incoming)
        self._ready_signal.notify()

    def _thread_poller(self) -> Poller:
        """Return this thread's poller, registered so that the kernel wakes one thread per event."""
        thread_poller: Poller | None = getattr(self._local, "epoll", None)
        if thread_poller is None:
            thread_poller = self._local.epoll = create_poller()
            for source in (*self._sockets.values(), self._ready_signal):
                with contextlib.suppress(ValueError):  # The sockets are already closed during a drain.
                    thread_poller.register(source, POLL_EXCLUSIVE)
        return thread_poller

    def _fair_order(self, ready: list[int]) -> list[int]:
        """Order ready descriptors so that the one this thread served last comes last.

        The kernel keeps listing the same descriptor first, which would starve the others under load.
        """
        last = getattr(self._local, "last", None)
        return sorted(ready, key=lambda fd: fd == last)

    def _take_completed(self) -> IncomingRequest | None:
        """Return the oldest queued complete request, or None if another handler has claimed the wakeup."""
        return self._ready.popleft() if self._ready_signal.consume() else None

    def _accept(self, listening: socket.socket) -> IncomingRequest | None:
        """Accept one connection and return its request if it is complete, otherwise None.

        Waits briefly for the request only if another handler is idle to take the next connection.
        """
        if (partial := self._accept_connection(listening)) is None:
            return None
        frame = self.read(partial, INLINE_READ_TIMEOUT_S if self._idle_handlers else 0.0)
        if frame is None:
            return None
        self.counters.frames += 1
        return IncomingRequest(partial.socket, partial.peer, frame, partial)

    def _accept_connection(self, listening: socket.socket) -> PartialRequest | None:
        """Accept one connection without reading from it. Return None if there is none or accepting fails."""
        try:
            connection, peer = accept_connection(listening)
        except BlockingIOError, InterruptedError:
            return None
        except OSError as error:
            if not (self._closed or self._draining) and self._open.is_set():
                log.warning("cannot accept a client connection", reason=str(error))
                self._watcher.drop_oldest()
            return None
        self.counters.accepted += 1
        return PartialRequest(connection, peer, self.max_message)

    def set_queued(self, count: int) -> None:
        """Record how many connections wait in users' queues. They count against `max_connections`."""
        self._watcher.set_queued(count)

    def release(self, incoming: IncomingRequest) -> None:
        """Release the memory charged to a request that has been served."""
        self.memory.release(incoming.account)

    def read(self, partial: PartialRequest, timeout_s: float = 0.0) -> bytes | None:
        """Read the available bytes and return the complete frame, or None after watching or dropping the connection."""
        if partial.is_idle and not self._resume_idle(partial):
            return None
        while True:
            read_size = min(max(partial.reader.missing_bytes, MIN_READ_BYTES), MAX_READ_BYTES)
            try:
                data = recv_available(partial.socket, read_size, timeout_s)
                if starts_handshake(data) and self._start_tls(partial, data):
                    continue
                if data and not self._charge_memory(partial, len(data)):
                    return None
                if data:
                    partial.reader.feed_request(data, self.http)
            except BlockingIOError, InterruptedError, TimeoutError:
                self._watcher.add(partial)
                return None
            except DecodeError as error:
                self.drop_connection(partial, OVERSIZED, str(error))
                return None
            except OSError:
                data = b""
            if not data:
                self._on_eof(partial)
                return None
            if partial.reader.is_http:
                self._serve_http(partial)
                return None
            frame = partial.reader.next_frame()
            if frame is not None:
                self._watcher.remove(partial)
                return frame
            # A client that trickles bytes must not hold this thread.
            if time.monotonic() - partial.accepted_s > INLINE_READ_TIMEOUT_S:
                self._watcher.add(partial)
                return None

    def _start_tls(self, partial: PartialRequest, hello: bytes) -> bool:
        """Answer a ClientHello. Return False if it is not the start of the connection. Raises OSError."""
        if self.identity is None or partial.reader.buffered_bytes or isinstance(partial.socket, ServerConnection):
            return False
        session, peer = Session(self.identity.context()), partial.peer
        self._watcher.replace_socket(
            partial, lambda plain: ServerConnection(plain, session, lambda idle: self._keep_idle(idle, peer))
        )
        assert isinstance(partial.socket, ServerConnection)
        partial.socket.advance_handshake(hello)
        return True

    def _keep_idle(self, connection: ServerConnection, peer: tuple[str, int]) -> None:
        """Wait for a further request on a TLS connection."""
        partial = PartialRequest(connection, peer, self.max_message)
        partial.is_idle = True
        if self._closed or self._draining:
            connection.close()
        else:
            self._watcher.add(partial)

    def _resume_idle(self, partial: PartialRequest) -> bool:
        """Treat an idle connection that has data like a new one. Close it if a new one would not be served."""
        if self._draining or not self.is_open:
            self._watcher.drop(partial)
            return False
        self._watcher.remove(partial)
        partial.is_idle, partial.accepted_s = False, time.monotonic()
        return True

    def _serve_http(self, partial: PartialRequest) -> None:
        """Pass a complete HTTP request to the HTTP service, or wait for the rest of it."""
        if self.http is None or (head := partial.reader.http_head()) is None:
            self._watcher.add(partial)
            return
        self._watcher.remove(partial)
        self.memory.release(partial)
        self.http.serve(partial.socket, head, is_ready=self.is_open and not self._draining)

    def _charge_memory(self, partial: PartialRequest, size: int) -> bool:
        """Charge received bytes, dropping the largest connections while over the memory limit.

        Return False if `partial` itself was dropped.
        """
        while self.memory.add(partial, size):
            size = 0
            victim = largest_account([partial, *self._watcher.partials.copy().values()])
            if not isinstance(victim, PartialRequest):
                break
            reason = (
                f"request buffers are full: this connection holds {victim.used_bytes} of the "
                f"{self.memory.used_bytes} bytes in "
                f"use, and the limit is {self.memory.limit_bytes}"
            )
            self.drop_connection(victim, MEMORY, reason)
        return not partial.closed

    def drop_connection(self, partial: PartialRequest, kind: str, reason: str) -> None:
        """Close a connection that has not sent a complete request, and count and log the reason."""
        self._watcher.drop(partial)
        if partial.is_idle:
            return
        self.counters.dropped[kind] += 1
        log.warning(
            "client connection dropped before its request was read", peer=partial.peer[0], kind=kind, reason=reason
        )

    def _on_eof(self, partial: PartialRequest) -> None:
        """Close a connection that the client has closed, counting an error if it ended mid-request."""
        if partial.reader.buffered_bytes:
            reason = (
                f"the client closed the connection after {partial.reader.buffered_bytes} bytes, with "
                f"{partial.reader.missing_bytes} bytes of the request missing"
            )
            self.drop_connection(partial, TRUNCATED, reason)
        else:
            self._watcher.drop(partial)
