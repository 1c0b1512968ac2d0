"""HTTP servers, each with one application, one socket, and its own thread, event loop and workers.

Overloading one server does not affect the others. A request's claims about its origin are never trusted. On Unix
sockets the kernel identifies the client.
"""

import asyncio
import contextlib
import os
import pwd
import socket
import threading
import time
from collections.abc import Iterable
from concurrent.futures import Future, InvalidStateError
from email.utils import formatdate
from functools import partial
from typing import Any, NamedTuple

import anyio
import uvicorn
from starlette.responses import JSONResponse
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from flurm.net.server.http_callers import ACCOUNT, Account, heaviest
from flurm.net.server.https import CertificateSource, TlsAcceptor
from flurm.net.server.peer_credentials import peer_credentials
from flurm.util.supervised_threads import LinkedThread, link_library_threads

MAX_CONNECTIONS = 256
BACKLOG = 128
GRACE_S = 1
"""How long in-flight requests get when a server stops."""
STOP_TIMEOUT_S = 3.0
PING_TIMEOUT_S = 120.0
"""How long a WebSocket's peer may be silent. Its answer can be queued behind data that is read slowly."""
ROOT_UID = 0
PEER = "peer"
"""The request state key for the peer credentials of a request on the users' socket."""
GATEWAY_USER = "gateway user"
"""The request state key for the line in which the gateway has named a connection's user."""
MAX_GATEWAY_USER_BYTES = 4096
TRANSPORT = "transport"
"""The request state key for the connection's asyncio transport."""


class LimitedHttpConnection(H11Protocol):
    """An HTTP connection whose requests end with it, and which shares MAX_CONNECTIONS fairly with the others.

    A new connection is always served, so probes are too. If there are too many, the caller who has the most loses the
    one that was used least recently.
    """

    used_s: float
    account: Account
    cancels_requests = True

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Register a new HTTP connection, and abort another if there are now too many."""
        self.used_s, self.account = self.loop.time(), Account(transport)
        self._requests: set[anyio.CancelScope] = set()
        self._is_lost = False
        self.app_state = {**self.app_state, TRANSPORT: transport, ACCOUNT: self.account}
        self.app = partial(self._serve, self.app)
        connections: set[Any] = self.connections
        # A connection that has become a WebSocket counts against the application's own limits.
        if len(connections) >= MAX_CONNECTIONS and len(plain := [*filter(_is_http, connections)]) >= MAX_CONNECTIONS:
            candidates = heaviest({connection: connection.account.caller for connection in plain})
            evicted = min(candidates, key=lambda connection: connection.used_s)
            connections.discard(evicted)
            evicted.transport.abort()
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the connection's unanswered request. Work that a thread has begun still finishes."""
        super().connection_lost(exc)
        self.app = None  # This breaks a reference cycle, which would keep the connection's buffers.
        if self.cancels_requests and self.cycle is not None and self.cycle.disconnected:
            self._is_lost = True
            for request in self._requests:
                request.cancel()

    async def _serve(self, application: Any, scope: Any, receive: Any, send: Any) -> None:
        if self._is_lost:
            return
        self.used_s = self.loop.time()
        self.account.begin_request(scope["headers"])
        with anyio.CancelScope() as request:
            self._requests.add(request)
            try:
                await application(scope, receive, send)
            finally:
                self._requests.discard(request)


def _is_http(connection: object) -> bool:
    return isinstance(connection, LimitedHttpConnection)


class UserSocketConnection(LimitedHttpConnection):
    """An HTTP connection on the Unix socket open to all users, which tags requests with the peer's IDs."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Attach the client process's PID, UID and GID to the state of this connection's HTTP requests."""
        self.app_state = {PEER: peer_credentials(transport.get_extra_info("socket"))}
        super().connection_made(transport)


class ControlSocketConnection(LimitedHttpConnection):
    """A control socket connection, restricted to root and the controller's user regardless of the file mode."""

    cancels_requests = False
    """A command such as `flurm stop` takes effect even if its client does not wait."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Admit a client that is root or the controller's user, and answer any other with HTTP 403."""
        if peer_credentials(transport.get_extra_info("socket")).uid not in (ROOT_UID, owner := os.geteuid()):
            self.app = _forbidden_app(owner)
        super().connection_made(transport)


class GatewayConnection(ControlSocketConnection):
    """A connection from the gateway. Its first line names the user who sends all the rest, so no request can."""

    cancels_requests = True
    _first_line = b""

    def data_received(self, data: bytes) -> None:
        """Store the first line in the state of this connection's requests, and parse what follows as HTTP."""
        if GATEWAY_USER not in self.app_state:
            self._first_line, newline, data = (self._first_line + data).partition(b"\n")
            if len(self._first_line) > MAX_GATEWAY_USER_BYTES:
                self.transport.abort()
                return
            if newline:
                self.app_state[GATEWAY_USER] = self._first_line
        if data:
            super().data_received(data)


class _DatedState(ServerState):
    """A server's shared state, whose Date header is computed for each request instead of by a timer."""

    @property
    def default_headers(self) -> list[tuple[bytes, bytes]]:
        """The headers of every response."""
        return [(b"date", formatdate(usegmt=True).encode())]

    @default_headers.setter
    def default_headers(self, headers: list[tuple[bytes, bytes]]) -> None:
        """Ignore the initial value."""


class QuietServer(uvicorn.Server):
    """A uvicorn server that sleeps until `request_exit`, instead of checking ten times a second."""

    def __init__(self, config: uvicorn.Config) -> None:
        """Create an unstarted server."""
        super().__init__(config)
        self.server_state = _DatedState()
        self._exit_requested: Future[None] = Future()

    def request_exit(self) -> None:
        """Begin an orderly shutdown. Any thread may call this, at any time."""
        self.should_exit = True
        with contextlib.suppress(InvalidStateError):  # The server is stopping already.
            self._exit_requested.set_result(None)

    async def main_loop(self) -> None:
        """Wait for `request_exit`."""
        await asyncio.wrap_future(self._exit_requested)


class HttpServer(NamedTuple):
    """A running uvicorn server with its thread and listening sockets."""

    server: QuietServer
    thread: threading.Thread
    sockets: list[socket.socket]


def start_http_server(
    application: Any,
    listening: socket.socket,
    connection: type[LimitedHttpConnection],
    certificate: CertificateSource | None = None,
    max_websocket_message_bytes: int = 0,
    keep_alive_s: int = 5,
) -> HttpServer:
    """Serve an application on an already bound socket, in a new thread.

    A `certificate` enables HTTPS, and `max_websocket_message_bytes` enables WebSockets.
    """
    protocol: Any = TlsAcceptor(connection, certificate) if certificate else connection
    config = uvicorn.Config(
        application,
        http=protocol,
        loop="asyncio",
        ws="auto" if max_websocket_message_bytes else "none",
        ws_max_size=max_websocket_message_bytes,
        ws_per_message_deflate=False,
        ws_ping_timeout=PING_TIMEOUT_S,
        timeout_keep_alive=keep_alive_s,
        lifespan="off",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        server_header=False,
        backlog=BACKLOG,
    )
    server = QuietServer(config)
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
                http_server.server.request_exit()

    def wait(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for the servers to exit after `drain`."""
        deadline_s = time.monotonic() + timeout_s
        for http_server in self._servers:
            http_server.thread.join(max(0.0, deadline_s - time.monotonic()))

    def stop(self) -> None:
        """Stop the servers and close their listening sockets."""
        for http_server in self._servers:
            http_server.server.config.timeout_graceful_shutdown = GRACE_S
            http_server.server.request_exit()
        for http_server in self._servers:
            http_server.thread.join(STOP_TIMEOUT_S)
            for sock in http_server.sockets:
                sock.close()


async def _drain_server(server: QuietServer) -> None:
    """Stop a server while still serving clients that have just connected.

    asyncio loses a connection that it accepts at the moment the listener closes, so closing comes last.
    """
    loop = asyncio.get_running_loop()
    for listener in server.servers:
        for sock in listener.sockets:
            loop.remove_reader(sock)
    await asyncio.sleep(GRACE_S)
    server.request_exit()


def _forbidden_app(owner: int) -> Any:
    """Return an ASGI application that responds with 403 and names the users allowed on the control socket."""
    try:
        name = pwd.getpwuid(owner).pw_name
    except KeyError:
        name = f"user {owner}"
    return JSONResponse({"error": f"only root and {name} may use the control socket"}, status_code=403)
