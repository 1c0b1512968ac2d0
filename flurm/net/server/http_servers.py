"""HTTP servers, each with one application, one socket, and its own thread, event loop and workers.

Overloading one server does not affect the others. A request's claims about its origin are never trusted. On Unix
sockets the kernel identifies the client.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import socket
import threading
import time
from collections.abc import Iterable
from typing import Any, NamedTuple

import uvicorn
from starlette.responses import JSONResponse
from uvicorn.protocols.http.h11_impl import H11Protocol

from flurm.net.server.https import CertificateSource, TlsAcceptor
from flurm.net.server.peer_credentials import peer_credentials
from flurm.util.supervised_threads import LinkedThread, link_library_threads

__all__ = [
    "PEER",
    "TRANSPORT",
    "ControlSocketConnection",
    "HttpServer",
    "HttpServerGroup",
    "LimitedHttpConnection",
    "UserSocketConnection",
    "start_http_server",
]

MAX_CONNECTIONS = 256
BACKLOG = 128
GRACE_S = 1
"""How long in-flight requests get when a server stops."""
STOP_TIMEOUT_S = 3.0
ROOT_UID = 0
PEER = "peer"
"""The request state key for the peer credentials of a request on the users' socket."""
TRANSPORT = "transport"
"""The request state key for the connection's asyncio transport."""


class LimitedHttpConnection(H11Protocol):
    """An HTTP connection that evicts the oldest one beyond MAX_CONNECTIONS, so idle clients cannot block others."""

    connected_s: float

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Register a new HTTP connection, and abort the oldest one if there are now too many."""
        self.connected_s = self.loop.time()
        self.app_state = {**self.app_state, TRANSPORT: transport}
        super().connection_made(transport)
        if len(self.connections) > MAX_CONNECTIONS:
            oldest: Any = min(self.connections, key=lambda connection: connection.connected_s)  # type: ignore[union-attr]
            self.connections.discard(oldest)
            oldest.transport.abort()


class UserSocketConnection(LimitedHttpConnection):
    """An HTTP connection on the Unix socket open to all users, which tags requests with the peer's IDs."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Attach the client process's PID, UID and GID to the state of this connection's HTTP requests."""
        self.app_state = {PEER: peer_credentials(transport.get_extra_info("socket"))}
        super().connection_made(transport)


class ControlSocketConnection(LimitedHttpConnection):
    """A control socket connection, restricted to root and the controller's user regardless of the file mode."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Admit a client that is root or the controller's user, and answer any other with HTTP 403."""
        owner, application = os.geteuid(), self.app
        self.app = _forbidden_app(owner)
        super().connection_made(transport)
        if peer_credentials(transport.get_extra_info("socket")).uid in (ROOT_UID, owner):
            self.app = application


class HttpServer(NamedTuple):
    """A running uvicorn server with its thread and listening sockets."""

    server: uvicorn.Server
    thread: threading.Thread
    sockets: list[socket.socket]


def start_http_server(
    application: Any,
    listening: socket.socket,
    connection: type[LimitedHttpConnection],
    certificate: CertificateSource | None = None,
) -> HttpServer:
    """Serve an application on an already bound socket, in a new thread. A `certificate` enables HTTPS."""
    protocol: Any = TlsAcceptor(connection, certificate) if certificate else connection
    config = uvicorn.Config(
        application,
        http=protocol,
        loop="asyncio",
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        server_header=False,
        backlog=BACKLOG,
        limit_concurrency=MAX_CONNECTIONS + 1,  # Also limits requests, which can outlive their connections.
    )
    server = uvicorn.Server(config)
    thread = LinkedThread("serves HTTP", lambda: _run_server(server, listening))
    link_library_threads("AnyIO worker thread", "answers HTTP requests")
    thread.start()
    return HttpServer(server, thread, [listening])


def _run_server(server: uvicorn.Server, listening: socket.socket) -> None:
    """Run a server until it stops or fails, then release its connections and its event loop.

    `Server.run` would wait forever for a request whose worker thread has died or hangs.
    """
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        try:
            loop.run_until_complete(server.serve([listening]))
        finally:
            loop.run_until_complete(_abort_requests(server))


async def _abort_requests(server: uvicorn.Server) -> None:
    """Stop listening, cancel the event loop's other tasks, wait briefly for them, and close the connections."""
    for listener in server.servers if server.started else ():
        listener.close()
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.wait(tasks, timeout=GRACE_S)
    for connection in list(server.server_state.connections):
        connection.transport.abort()
    await asyncio.wait([asyncio.create_task(asyncio.get_running_loop().shutdown_asyncgens())], timeout=GRACE_S)


class HttpServerGroup:
    """HTTP servers that are stopped together."""

    def __init__(self, servers: Iterable[HttpServer]) -> None:
        """Group HTTP servers that are already running."""
        self._servers = tuple(servers)

    @property
    def is_stopping(self) -> bool:
        """Whether shutdown was requested, in which case streaming responses should end."""
        return any(http_server.server.should_exit for http_server in self._servers)

    @property
    def sockets(self) -> list[socket.socket]:
        """The listening sockets of all servers."""
        return [sock for http_server in self._servers for sock in http_server.sockets]

    def drain(self) -> None:
        """Stop accepting connections, and exit once in-flight requests finish, with no time limit."""
        for http_server in self._servers:
            http_server.server.config.timeout_graceful_shutdown = None
            if http_server.server.started:
                loop = http_server.server.servers[0].get_loop()
                asyncio.run_coroutine_threadsafe(_drain_server(http_server.server), loop)
            else:
                http_server.server.should_exit = True

    def wait(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for the servers to exit after `drain`."""
        deadline_s = time.monotonic() + timeout_s
        for http_server in self._servers:
            http_server.thread.join(max(0.0, deadline_s - time.monotonic()))

    def stop(self) -> None:
        """Stop the servers and close their listening sockets."""
        for http_server in self._servers:
            http_server.server.config.timeout_graceful_shutdown = GRACE_S
            http_server.server.should_exit = True
        for http_server in self._servers:
            http_server.thread.join(STOP_TIMEOUT_S)
            for sock in http_server.sockets:
                sock.close()


async def _drain_server(server: uvicorn.Server) -> None:
    """Stop a server while still serving clients that have just connected.

    asyncio loses a connection that it accepts at the moment the listener closes, so closing comes last.
    """
    loop = asyncio.get_running_loop()
    for listener in server.servers:
        for sock in listener.sockets:
            loop.remove_reader(sock)
    await asyncio.sleep(GRACE_S)
    server.should_exit = True


def _forbidden_app(owner: int) -> Any:
    """Return an ASGI application that responds with 403 and names the users allowed on the control socket."""
    try:
        name = pwd.getpwuid(owner).pw_name
    except KeyError:
        name = f"user {owner}"
    return JSONResponse({"error": f"only root and {name} may use the control socket"}, status_code=403)
