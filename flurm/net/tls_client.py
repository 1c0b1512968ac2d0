"""TLS connections to the cluster's daemons: checking their certificates, and keeping them for further requests."""

import atexit
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Self

from flurm.util.file_stamp import file_stamp
from flurm.util.tls_socket import POLLED_READ_BYTES, Session, TlsSocket, client_context
from protocol.tls_streams import READY, encode_greeting

Address = tuple[str, int]

MAX_IDLE, MAX_IDLE_PER_PEER = 128, 8
IDLE_TIMEOUT_S = 50.0
"""Shorter than the time after which a daemon closes an idle connection."""


class _Connection(TlsSocket):
    """A connection to a daemon, which `handshake` prepares for one request."""

    address: Address
    context: ssl.SSLContext
    pin = ""
    idle_since_s = 0.0
    """When the last request was answered, or 0 before the first."""
    _awaits_ready = False

    def handshake(self) -> Self:
        """Greet the daemon. If the connection was used before, wait until the daemon confirms that it still reads."""
        if not self.idle_since_s:
            super().handshake().queue(encode_greeting(self.pin, is_reused=False))
            return self
        if not self._awaits_ready:
            self.sendall(encode_greeting(self.pin, is_reused=True))
            self._awaits_ready = True
        if self.recv(POLLED_READ_BYTES) != READY:
            raise ConnectionResetError("the peer has closed the idle connection")
        self._awaits_ready = False
        return self


class DaemonClient:
    """One process's trust in the cluster's CA, and its idle connections. Thread-safe. Methods raise OSError."""

    def __init__(self, trusted_files: Callable[[], list[Path]]) -> None:
        """Trust the CAs in the files that `trusted_files` returns, also after they are replaced."""
        self._trusted_files = trusted_files
        self._trust: tuple[object, ssl.SSLContext] | None = None
        self._idle: list[_Connection] = []
        """The oldest comes first."""
        self._lock = threading.Lock()
        os.register_at_fork(after_in_child=self._forget_idle)
        atexit.register(self._forget_idle)

    @property
    def idle_count(self) -> int:
        """The number of connections that are kept for further requests."""
        return len(self._idle)

    def start_session(self, *, is_controller: bool) -> Session:
        """Start a session that accepts only a controller, or else any daemon that runs jobs."""
        return Session(self._context(), partial(_verify, ("controller",) if is_controller else ("controller", "node")))

    def wrap(self, plain: socket.socket, address: Address, pin: str, *, is_controller: bool) -> TlsSocket:
        """Take over a new connection to a daemon. `pin` is that of this process's callback ports."""
        context = self._context()
        connection = _Connection(plain, self.start_session(is_controller=is_controller))
        connection.address, connection.context, connection.pin = address, context, pin
        return connection

    def take_idle(self, address: Address, pin: str) -> TlsSocket | None:
        """Return the connection to `address` that was used last, if any."""
        oldest_s = time.monotonic() - IDLE_TIMEOUT_S
        with self._lock:
            while self._idle and self._idle[0].idle_since_s < oldest_s:
                self._idle.pop(0).close()
            for connection in [idle for idle in reversed(self._idle) if idle.address == address]:
                is_trusted = connection.context is self._context()
                self._idle.remove(connection)
                if is_trusted:
                    connection.pin = pin
                    return connection
                connection.close()  # Its CA may no longer be trusted.
        return None

    def keep(self, connection: socket.socket) -> bool:
        """Take over a connection whose request was answered, or return False if it is not one of this client's."""
        if not isinstance(connection, _Connection):
            return False
        with self._lock:
            if sum(idle.address == connection.address for idle in self._idle) >= MAX_IDLE_PER_PEER:
                return False
            connection.idle_since_s = time.monotonic()
            self._idle.append(connection)
            if len(self._idle) > MAX_IDLE:
                self._idle.pop(0).close()
        return True

    def _context(self) -> ssl.SSLContext:
        paths = self._trusted_files()
        stamp = [file_stamp(path) for path in paths]
        if self._trust is None or self._trust[0] != stamp:
            try:
                self._trust = stamp, client_context("".join(path.read_text("ascii") for path in paths))
            except (ValueError, ssl.SSLError) as error:
                raise OSError(f"{paths[0]} does not contain the cluster's CA certificate: {error}") from error
        return self._trust[1]

    def _forget_idle(self) -> None:
        """Close the idle connections. A forked child must, because two processes cannot share a session."""
        self._lock = threading.Lock()
        while self._idle:
            self._idle.pop().close()


def _verify(kinds: tuple[str, ...], tls: ssl.SSLObject) -> None:
    """Raise OSError unless the certificate has the identity (`flurm.tls.names`) of one of these kinds of host."""
    names: Any = (tls.getpeercert() or {}).get("subjectAltName", ())
    identities = (value.split("/") for form, value in names if form == "URI" and value.startswith("flurm://"))
    if not any(len(parts) == 5 and parts[3] in kinds for parts in identities):
        raise PermissionError(f"the peer's TLS certificate is not that of a {' or '.join(kinds)} of this cluster")
