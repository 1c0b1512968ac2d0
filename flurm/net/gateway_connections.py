"""Connections to gateways, and the pool that keeps them for further requests.

A connection proves only who the gateway is. Each request carries its own credential, so a kept connection is unaffected
by a logout, another login or a revocation.

An idle connection can die silently, as when a laptop sleeps or changes networks. A request on it would be in doubt, so
the gateway must first answer an empty request, unless the connection was in use a moment ago. A query may
be in doubt, so it follows the empty request at once, which saves a round trip.
"""

import contextlib
import http.client
import io
import os
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from protocol.gateway import KEEP_ALIVE_S, SERVER_NAME

CONNECT_TIMEOUT_S = 3.0
HANDSHAKE_TIMEOUT_S = 15.0
"""The first connection waits for the gateway's process to start."""
MAX_UNCONFIRMED_S, CONFIRMATION_TIMEOUT_S = 4.0, 1.0
MAX_IDLE_CONNECTIONS = 8
NETWORK_ERRORS = (OSError, http.client.HTTPException, UnicodeError)
MAX_PIPELINED_BYTES = 4096
"""The largest body that follows the empty request. It fits into the socket's buffer, so sending it cannot block."""
_MAX_CONFIRMATION_BYTES = 4096
_EMPTY_REQUEST = b"GET / HTTP/1.1\r\nHost: gateway\r\n\r\n"
"""There is no such route, so the gateway answers without the controller."""


class UnconfirmedError(ConnectionError):
    """The gateway has not answered the empty request on a kept connection."""


class _UnbufferedSocket(NamedTuple):
    """A socket from which `HTTPResponse` reads no further than the end of its own response."""

    sock: socket.socket

    def makefile(self, mode: str) -> io.BufferedReader[Any]:
        """Return a reader with the smallest possible buffer."""
        return io.BufferedReader(self.sock.makefile("rb", buffering=0), 1)


class Connection(http.client.HTTPConnection):
    """An HTTP connection over TLS to "host:port", or to the Unix socket at an absolute path."""

    auto_open = 0

    def __init__(self, endpoint: str, context: ssl.SSLContext | None) -> None:
        """Connect to a gateway that `context` trusts. Raises OSError."""
        super().__init__("localhost" if endpoint.startswith("/") else endpoint)
        self.peer, self.pid = (endpoint, context), os.getpid()
        self.used_s = self.confirmed_until_s = 0.0
        """These are wall-clock times, because the monotonic clock stops while a laptop sleeps."""
        self._awaits_confirmation = False
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.close)
            if endpoint.startswith("/"):
                self.sock = socket.socket(socket.AF_UNIX)
                self.sock.settimeout(CONNECT_TIMEOUT_S)
                self.sock.connect(endpoint)
            else:
                assert context is not None
                self.sock = socket.create_connection((self.host, self.port), CONNECT_TIMEOUT_S)
                self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.sock.settimeout(HANDSHAKE_TIMEOUT_S)
                self.sock = context.wrap_socket(self.sock, server_hostname=SERVER_NAME)
            on_failure.pop_all()

    def is_usable(self, *, waits: bool = True) -> bool:
        """Return whether this idle connection can carry a request, asking the gateway if necessary.

        Unless it `waits` for the answer, the caller must send its request and then call `await_confirmation`.
        """
        now_s = time.time()
        # The child of a fork cannot share a TLS session with its parent.
        if self.pid != os.getpid() or not self.used_s <= now_s < self.used_s + KEEP_ALIVE_S:
            return False
        if now_s < self.confirmed_until_s:
            return True
        try:
            self.sock.settimeout(CONFIRMATION_TIMEOUT_S)
            self.sock.sendall(_EMPTY_REQUEST)
            self._awaits_confirmation = True
            if waits:
                self.await_confirmation()
        except NETWORK_ERRORS:
            return False
        return True

    def await_confirmation(self) -> None:
        """Read the answer to the empty request, if one is due. Raises UnconfirmedError."""
        if not self._awaits_confirmation:
            return
        self._awaits_confirmation, timeout_s = False, self.sock.gettimeout()
        try:
            self.sock.settimeout(CONFIRMATION_TIMEOUT_S)
            with http.client.HTTPResponse(cast("socket.socket", _UnbufferedSocket(self.sock))) as response:
                response.begin()
                response.read(_MAX_CONFIRMATION_BYTES)
                is_complete = response.isclosed() and not response.will_close
        except NETWORK_ERRORS as error:
            raise UnconfirmedError from error
        if not is_complete:
            raise UnconfirmedError
        self.sock.settimeout(timeout_s)


class ConnectionPool:
    """Idle connections to gateways. Thread-safe."""

    def __init__(self, is_query: Callable[[str, str, bytes | None], bool] = lambda *_: False) -> None:
        """Create an empty pool. `is_query` tells from a method, a path and a body that a request only reads."""
        self._is_query = is_query
        self._idle: list[Connection] = []
        """The oldest comes first."""
        self._lock = threading.Lock()
        weakref.finalize(self, _close_all, self._idle)

    @property
    def idle_count(self) -> int:
        """The number of connections in the pool."""
        return len(self._idle)

    def take(
        self, endpoint: str, context: ssl.SSLContext | None, method: str, path: str, body: bytes | None
    ) -> Connection | None:
        """Return a connection for a request to a gateway that was verified with this context, if there is one.

        After sending the request, call the connection's `await_confirmation`, and `discard` if that fails.
        """
        with self._lock:
            if not (matches := [item for item in self._idle if item.peer == (endpoint, context)]):
                return None
            self._idle.remove(newest := matches[-1])
        can_pipeline = len(body or b"") <= MAX_PIPELINED_BYTES and self._is_query(method, path, body)
        if newest.is_usable(waits=not can_pipeline):
            return newest
        self.discard(newest)
        return None

    def discard(self, dead: Connection) -> None:
        """Close a dead connection, and the older ones to its gateway, which would each take as long to fail."""
        with self._lock:
            older = [item for item in self._idle if item.peer == dead.peer and item.used_s <= dead.used_s]
            self._idle[:] = [item for item in self._idle if item not in older]
        _close_all([dead, *older])

    def release(self, connection: Connection, response: http.client.HTTPResponse) -> None:
        """Keep a connection if its response has been read to the end, and close it otherwise."""
        if not response.isclosed() or response.will_close:
            response.close()
            connection.close()
            return
        connection.used_s = time.time()
        connection.confirmed_until_s = connection.used_s + MAX_UNCONFIRMED_S
        with self._lock:
            self._idle.append(connection)
            if len(self._idle) > MAX_IDLE_CONNECTIONS:
                self._idle.pop(0).close()

    def require_confirmation(self) -> None:
        """Have each connection confirmed before its next use, however soon that is."""
        with self._lock:
            for connection in self._idle:
                connection.confirmed_until_s = 0.0


shared_pool: ConnectionPool | None = None
"""The pool of all clients, in a process that runs one command after another. Otherwise each client has its own."""


def _close_all(connections: list[Connection]) -> None:
    while connections:
        connections.pop().close()
