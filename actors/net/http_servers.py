"""HTTP servers: each serves one application on one socket, with a thread, an event loop and workers of its own.

So whoever fills one of them holds up none of the others. On each at most MAX_CONNECTIONS are held: for one too many the
one that came first goes, so that those that say nothing keep nobody out. Nothing that a request says about where it
comes from is believed; on unix sockets the kernel says who has connected.
"""

from __future__ import annotations

import asyncio
import os
import pwd
import socket
import threading
from collections.abc import Iterable
from typing import Any, NamedTuple

import uvicorn
from starlette.responses import JSONResponse
from uvicorn.protocols.http.h11_impl import H11Protocol

from actors.net.peer_credentials import peer_credentials
from flurm.threads import adopt, helper

__all__ = ["PEER", "Connection", "HttpServer", "OwnersConnection", "Servers", "UsersConnection", "serve"]

MAX_CONNECTIONS = 256
BACKLOG = 128
GRACE_S = 1
"""For requests that are under way when a server ends."""
STOP_TIMEOUT_S = 3.0
ROOT = 0
PEER = "peer"
"""The key of the `Credentials` in the state of a request that has come by the users' socket."""


class Connection(H11Protocol):
    """One of at most MAX_CONNECTIONS, of anybody's."""

    came_s: float

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.came_s = self.loop.time()
        super().connection_made(transport)
        if len(self.connections) > MAX_CONNECTIONS:
            first: Any = min(self.connections, key=lambda each: each.came_s)  # type: ignore[union-attr]
            self.connections.discard(first)
            first.transport.abort()


class UsersConnection(Connection):
    """A connection to the users' socket: each of its requests says who has connected."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.app_state = {PEER: peer_credentials(transport.get_extra_info("socket"))}
        super().connection_made(transport)


class OwnersConnection(Connection):
    """A connection to the control socket: root's or the controller's own user's, whatever mode the file has."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        owner, application = os.geteuid(), self.app
        self.app = _refusal(owner)
        super().connection_made(transport)
        if peer_credentials(transport.get_extra_info("socket")).uid in (ROOT, owner):
            self.app = application


class HttpServer(NamedTuple):
    """A uvicorn server at work, its thread and the sockets that it accepts on."""

    server: uvicorn.Server
    thread: threading.Thread
    sockets: list[socket.socket]


def serve(application: Any, listening: socket.socket, connection: type[Connection]) -> HttpServer:
    """Serve an application on a socket that is bound already."""
    config = uvicorn.Config(
        application,
        http=connection,
        loop="asyncio",
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        server_header=False,
        backlog=BACKLOG,
        limit_concurrency=MAX_CONNECTIONS + 1,  # of requests, too: they may outlast their connections
    )
    server = uvicorn.Server(config)
    thread = helper("serves HTTP", lambda: server.run([listening]))
    adopt("AnyIO worker thread", "answers HTTP requests")
    thread.start()
    return HttpServer(server, thread, [listening])


class Servers:
    """HTTP servers that end together."""

    def __init__(self, servers: Iterable[HttpServer]) -> None:
        self._servers = tuple(servers)

    @property
    def is_ending(self) -> bool:
        """Whether they were told to end, so that answers which would go on for ever should too."""
        return any(each.server.should_exit for each in self._servers)

    @property
    def sockets(self) -> list[socket.socket]:
        """What they accept on."""
        return [each for one in self._servers for each in one.sockets]

    def retire(self) -> None:
        """Accept no more, and end once what has been asked is answered, however long that takes."""
        for each in self._servers:
            each.server.config.timeout_graceful_shutdown = None
            if each.server.started:
                loop = each.server.servers[0].get_loop()
                asyncio.run_coroutine_threadsafe(_wind_up(each.server), loop)
            else:
                each.server.should_exit = True

    def stop(self) -> None:
        """End, and free the addresses."""
        for each in self._servers:
            each.server.config.timeout_graceful_shutdown = GRACE_S
            each.server.should_exit = True
        for each in self._servers:
            each.thread.join(STOP_TIMEOUT_S)
            for one in each.sockets:
                one.close()


async def _wind_up(server: uvicorn.Server) -> None:
    """End a server so that whoever has just connected is still heard.

    asyncio forgets a connection that it has accepted in the moment in which its listener closes, so that comes last.
    """
    loop = asyncio.get_running_loop()
    for listener in server.servers:
        for each in listener.sockets:
            loop.remove_reader(each)
    await asyncio.sleep(GRACE_S)
    server.should_exit = True


def _refusal(owner: int) -> Any:
    """An application that tells who may use the control socket."""
    try:
        name = pwd.getpwuid(owner).pw_name
    except KeyError:
        name = f"user {owner}"
    return JSONResponse({"error": f"only root and {name} may use the control socket"}, status_code=403)
