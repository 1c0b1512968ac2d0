"""The daemon's end of TLS on its Slurm port (`protocol.tls_streams`).

Handlers treat a `ServerConnection` like any socket, and close it after their reply. If that reply was one complete
frame, closing gives the connection back to the listener, which waits for the client's next request.
"""

import contextlib
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import structlog

from flurm.config import Config
from flurm.net.transport import HOST_IDENTITY_FILE
from flurm.util.file_stamp import file_stamp
from flurm.util.tls_socket import Session, TlsSocket, server_context
from protocol.tls_streams import GREETING_BYTES, GREETING_STARTS, READY, decode_greeting

log = structlog.get_logger(__name__)


class ServerIdentity:
    """The certificate of a joined host's daemons, reloaded when its files change."""

    def __init__(self, certificate: Path, key: Path) -> None:
        """Use these files, which need not exist yet."""
        self.paths = certificate, key
        self._stamp: object = None
        self._context: ssl.SSLContext | None = None

    @classmethod
    def of_host(cls, config: Config) -> ServerIdentity | None:
        """Return the identity of this host, or None if it has not joined a cluster."""
        if config.host_role == "controller":
            return cls(Path(config.raft_certificate), Path(config.raft_key))
        path = Path(config.state_dir, HOST_IDENTITY_FILE)
        return cls(path, path) if config.host_role else None

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection. Raises OSError if this host has never had a usable certificate."""
        if (stamp := [file_stamp(path) for path in self.paths]) != self._stamp:
            try:
                self._context = server_context(*map(str, self.paths))
            except OSError as error:  # The two files may be half replaced.
                log.warning("cannot load this host's TLS certificate", path=str(self.paths[0]), reason=str(error))
            self._stamp = stamp
        if self._context is None:
            raise OSError("this host has no TLS certificate")
        return self._context


class ServerConnection(TlsSocket):
    """A client's TLS connection for the duration of one request."""

    def __init__(self, plain: socket.socket, session: Session, on_idle: Callable[[ServerConnection], None]) -> None:
        """Take over a socket. `on_idle` receives the connection for the next request."""
        super().__init__(plain, session)
        self.pin = ""
        """The pin of the client's callback ports, if it has any."""
        self.is_reusable = True
        self._on_idle = on_idle
        self._greeting = self._reply_start = b""
        self._sent_bytes = 0

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Receive request data, after reading and answering the greeting."""
        while len(self._greeting) < GREETING_BYTES and not flags & socket.MSG_PEEK:
            if not (data := super().recv(GREETING_BYTES - len(self._greeting), flags)):
                return b""
            self._greeting += data
            if not self._greeting.startswith(GREETING_STARTS):
                raise ConnectionResetError("the client sent no greeting")
            if len(self._greeting) == GREETING_BYTES:
                self.pin, is_waiting = decode_greeting(self._greeting)
                if is_waiting:
                    super().send(READY, socket.MSG_DONTWAIT)
        return super().recv(size, flags)

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Send part of the reply."""
        count = super().send(data, flags)
        self._reply_start += bytes(data[: min(count, 4 - len(self._reply_start))])
        self._sent_bytes += count
        return count

    def dup(self) -> TlsSocket:  # type: ignore[override]
        """Hand the connection to code that serves further messages itself."""
        self.is_reusable = False
        return super().dup()

    def close(self) -> None:
        """End the request. Without a complete reply, the client must see the connection close."""
        is_answered = self._sent_bytes == 4 + int.from_bytes(self._reply_start) and not self._received
        if self.is_reusable and is_answered and self.fileno() >= 0:
            with contextlib.suppress(OSError):
                self.setblocking(True)
                self._on_idle(ServerConnection(self, self.session, self._on_idle))
        super().close()


def callback_pin(connection: object) -> str:
    """Return the pin with which to connect back to a request's sender, or "" if that takes plain text."""
    return connection.pin if isinstance(connection, ServerConnection) else ""
