"""Accepts TLS and plain connections on one port, and hands both to the HTTP server.

The first byte tells them apart. Plain HTTP remains so that health probes work without a certificate and browsers can be
redirected; the application decides what it serves. Connections that have not finished their handshake have their own
limit, so they never displace established ones.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

import anyio
import anyio.to_thread
import structlog

MAX_HANDSHAKES = 128
HANDSHAKE_TIMEOUT_S = 30.0
REFRESH_INTERVAL_S = 1.0
_TLS_HANDSHAKE_RECORD = b"\x16"

log = structlog.get_logger(__name__)


class CertificateSource(Protocol):
    """The provider of a server's TLS context, which is None until a certificate has been loaded."""

    context: ssl.SSLContext | None

    def refresh(self) -> None:
        """Replace `context` if the certificate has changed. This may block."""


class TlsAcceptor:
    """A protocol factory for one uvicorn server, which completes the handshake before it creates a `connection`."""

    def __init__(self, connection: Callable[..., asyncio.Protocol], certificate: CertificateSource) -> None:
        """Serve `certificate` to TLS clients."""
        self._connection, self._certificate = connection, certificate
        self._handshakes: dict[asyncio.Task[None], None] = {}
        """The unfinished handshakes, oldest first."""
        self._refresh: asyncio.Task[None] | None = None
        self._refreshed_s = 0.0

    def __call__(self, **arguments: Any) -> asyncio.Protocol:
        """Return the protocol for a new connection. uvicorn's `arguments` are passed on to the HTTP connection."""
        return _SocketTaker(partial(self._start, partial(self._connection, **arguments)))

    def _start(self, factory: Callable[[], asyncio.Protocol], sock: socket.socket) -> None:
        if len(self._handshakes) >= MAX_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()
        task = asyncio.create_task(self._connect(factory, sock))
        self._handshakes[task] = None
        task.add_done_callback(partial(self._finish, sock))

    async def _connect(self, factory: Callable[[], asyncio.Protocol], sock: socket.socket) -> None:
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            await anyio.wait_readable(sock)
            context = await self._get_context() if sock.recv(1, socket.MSG_PEEK) == _TLS_HANDSHAKE_RECORD else None
            await asyncio.get_running_loop().connect_accepted_socket(factory, sock, ssl=context)

    def _finish(self, sock: socket.socket, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)
        if task.cancelled():
            sock.close()
        elif error := task.exception():
            sock.close()
            (log.debug if isinstance(error, OSError) else log.error)("HTTPS handshake failed", reason=repr(error))

    async def _get_context(self) -> ssl.SSLContext:
        """Return the current TLS context. If the certificate's disk hangs, one client waits briefly for it."""
        now_s = asyncio.get_running_loop().time()
        if self._refresh is None or (self._refresh.done() and now_s >= self._refreshed_s + REFRESH_INTERVAL_S):
            work = anyio.to_thread.run_sync(self._certificate.refresh, limiter=anyio.CapacityLimiter(1))
            self._refresh, self._refreshed_s = asyncio.create_task(work), now_s
            await asyncio.wait([self._refresh], timeout=REFRESH_INTERVAL_S)
        if self._certificate.context is None:
            raise ConnectionAbortedError("no certificate is loaded")
        return self._certificate.context


class _SocketTaker(asyncio.Protocol):
    """Takes a new connection's socket from its transport, which could not inspect a byte without consuming it."""

    def __init__(self, receive: Callable[[socket.socket], None]) -> None:
        self._receive = receive

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Pass on a duplicate of the socket, and close the transport before it reads."""
        try:
            self._receive(transport.get_extra_info("socket").dup())
        finally:
            transport.abort()
