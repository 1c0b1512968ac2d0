"""Accepts and authenticates connections from other controllers.

Each handshake has its own thread and a time limit, so an idle client delays no other. If too many are in progress, the
oldest from the busiest address is dropped. An unauthenticated client costs no buffer memory: no frame is read before
its certificate is verified, and then only one small frame. A rejected connection is closed without a reply and logged
at most once a minute.
"""

import contextlib
import socket
import ssl
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

import flurm.controller.peers.wire as wire
from flurm.controller.peers.frames import OLDEST, VERSION, FrameError, Hello, Lane, Welcome
from flurm.controller.peers.identity import UntrustedPeerError
from flurm.controller.peers.link import PeerContext
from flurm.net.ports import listen_on_families
from flurm.util.supervised_threads import ServiceThread
from flurm.util.threads import background_thread

MAX_UNAUTHENTICATED = 32
BACKLOG = 128
ACCEPT_RETRY_DELAY_S = 0.1

ConnectionHandler = Callable[[ssl.SSLSocket, str, Lane], None]


class PeerListener:
    """The listener on `raft_port`, which admits only authenticated members of the cluster."""

    def __init__(
        self,
        context: PeerContext,
        host: str,
        port: int,
        members: Callable[[], frozenset[str] | None],
        admit: ConnectionHandler,
        *,
        in_each_family: bool = False,
    ) -> None:
        """Bind the sockets on which other controllers connect. Raises OSError.

        `admit` is called for each authenticated connection on that connection's thread. `members` returns the names
        that may connect. While it returns None, connections are closed without a reply.
        """
        self._context = context
        self._members = members
        self._admit = admit
        self._unauthenticated: dict[socket.socket, str] = {}
        self._lock = threading.Lock()
        self._closed = False
        self._sockets = listen_on_families(host, port, in_each_family=in_each_family, backlog=BACKLOG)
        self.address: tuple[str, int] = self._sockets[0].getsockname()[:2]
        self._threads = [
            ServiceThread("accepts connections from other controllers", partial(self._run, sock))
            for sock in self._sockets
        ]

    def start(self) -> None:
        """Start accepting connections."""
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Stop accepting connections and abort the handshakes in progress."""
        self._closed = True
        for listening, thread in zip(self._sockets, self._threads, strict=True):
            with contextlib.suppress(OSError):
                listening.shutdown(socket.SHUT_RDWR)
            if thread.is_alive():
                thread.join(2 * wire.HANDSHAKE_TIMEOUT_S)
            listening.close()
        with self._lock:
            for sock in self._unauthenticated:
                _shutdown_socket(sock)

    def _run(self, listening: socket.socket) -> None:
        """Accept connections from other controllers until closed, and give each its own thread."""
        while not self._closed:
            try:
                sock, (host, *_) = listening.accept()
            except OSError as error:
                if not self._closed:
                    self._context.warnings.warn(
                        "cannot accept a connection on raft_port", str(error), reason=str(error)
                    )
                    time.sleep(ACCEPT_RETRY_DELAY_S)  # Out of descriptors, and there is no event to wait for.
                continue
            if self._members() is None:
                sock.close()
                continue
            with self._lock:
                self._evict_if_full()
                self._unauthenticated[sock] = host
            self._start_connection_thread(sock, host)

    def _start_connection_thread(self, sock: socket.socket, host: str) -> None:
        """Authenticate and serve a controller's connection on a new thread. Close it if none can start."""
        try:
            background_thread(
                "receives messages from another controller", lambda: self._handle_connection(sock, host)
            ).start()
        except RuntimeError as error:  # The system cannot start another thread.
            self._untrack(sock)
            sock.close()
            self._context.warnings.warn("cannot accept a connection on raft_port", str(error), reason=str(error))

    def _evict_if_full(self) -> None:
        """At the limit, drop the oldest unauthenticated connection of the address that has the most."""
        if len(self._unauthenticated) < MAX_UNAUTHENTICATED:
            return
        ((busiest, _),) = Counter(self._unauthenticated.values()).most_common(1)
        oldest = next(sock for sock, host in self._unauthenticated.items() if host == busiest)
        del self._unauthenticated[oldest]
        _shutdown_socket(oldest)

    def _handle_connection(self, sock: socket.socket, host: str) -> None:
        """Authenticate one connection and serve it until it closes."""
        deadline_s = time.monotonic() + wire.HANDSHAKE_TIMEOUT_S
        try:
            with sock:
                tls, name, lane = self._handshake(sock, deadline_s)
            self._untrack(sock)
            self._admit(tls, name, lane)
        except (OSError, FrameError, UntrustedPeerError, ValueError) as error:
            if not self._closed:
                reason = f"{type(error).__name__}: {error}"
                self._context.warnings.warn(
                    "rejected a connection on raft_port", host, reason, address=host, reason=reason
                )
        finally:
            self._untrack(sock)

    def _untrack(self, sock: socket.socket) -> None:
        """Stop counting a socket among the connections that have yet to authenticate."""
        with self._lock:
            self._unauthenticated.pop(sock, None)

    def _handshake(self, sock: socket.socket, deadline_s: float) -> tuple[ssl.SSLSocket, str, Lane]:
        """Authenticate a connecting controller, and return (connection, its name, class of traffic).

        This performs the TLS and Hello handshakes. Raises OSError, FrameError or UntrustedPeerError.
        """
        sock.settimeout(wire.remaining_s(deadline_s))
        # Wrap a duplicate, so that another thread can shut down `sock` without touching the TLS state.
        tls = self._context.tls.contexts().server.wrap_socket(
            sock.dup(), server_side=True, do_handshake_on_connect=False
        )  # fmt: skip
        try:
            tls.settimeout(wire.remaining_s(deadline_s))
            tls.do_handshake()
            name, _ = self._context.tls.identify_peer(tls)
            hello = wire.read_frame(tls, deadline_s)
            version = self._validate_hello(hello, name)
            assert isinstance(hello, Hello)
            wire.configure_socket(tls, hello.lane)
            wire.write_frame(tls, Welcome(version, self._context.tls.member), deadline_s)
        except BaseException:
            tls.close()
            raise
        return tls, name, hello.lane

    def _validate_hello(self, hello: object, name: str) -> int:
        """Validate a peer's Hello and return the protocol version to use. Raises UntrustedPeerError or FrameError."""
        if not isinstance(hello, Hello):
            raise FrameError(f"controller handshake: expected Hello, received {type(hello).__name__}")
        if hello.cluster != self._context.tls.cluster:
            raise UntrustedPeerError(
                f"the peer belongs to cluster {hello.cluster!r}, but this is cluster {self._context.tls.cluster!r}"
            )
        if hello.sender != name:
            raise UntrustedPeerError(
                f"the peer identifies itself as {hello.sender!r}, but its certificate is for {name!r}"
            )
        if hello.receiver != self._context.tls.member:
            raise UntrustedPeerError(
                f"the peer tried to reach controller {hello.receiver!r}, but this is {self._context.tls.member!r}"
            )
        if name not in (self._members() or ()):
            raise UntrustedPeerError(f"{name!r} is not a member of this cluster")
        if hello.oldest > VERSION or hello.newest < OLDEST:
            versions = (
                f"the peer supports protocol versions {hello.oldest} to {hello.newest} and this controller supports "
                f"{OLDEST} to {VERSION}"
            )
            raise UntrustedPeerError(
                f"{versions}: the two releases cannot run in one cluster; see docs/administration/upgrading.md"
            )
        return min(hello.newest, VERSION)


def _shutdown_socket(sock: socket.socket) -> None:
    """Shut down both directions of a socket without closing it, ignoring errors."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)
