"""The HTTP actor, which serves Prometheus metrics, the web UI and the console.

`http_port` and the users' socket are open to all users. The control socket is restricted to the controller's user and
has its own application, which includes the console. So is the gateway's socket, which serves only the pages.
All sockets are in the state directory.

Calls: "status" -> dict.
Infos: RestartServers.
Continue: "serve" starts the servers after `init`. Loading them takes a sixth of the startup time, and Slurm clients
need not wait for it.
Effects: runs the HTTP servers on threads. Metrics are computed from the published state on request.
Errors: a port that is in use is reported. It disables the web UI and metrics but does not affect the cluster.
"""

import os
import socket
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import structlog

from flurm.config import Config
from flurm.config.addresses import uses_ipv6
from flurm.config.discovery import CONTROL_SOCKET, REST_SOCKET, UI_SOCKET
from flurm.config.records import bracket_ipv6
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.published import WebUiStatus
from flurm.net.ports import listen_on_families, listen_on_path
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.otp.specs import resolve_start

if TYPE_CHECKING:
    from flurm.net.server.http_servers import HttpServerGroup

APP_BY_SOCKET = {
    CONTROL_SOCKET: ("flurm.web.app:create_control_app", "ControlSocketConnection"),
    REST_SOCKET: ("flurm.web.app:create_public_app", "UserSocketConnection"),
    UI_SOCKET: ("flurm.web.app:create_gateway_app", "GatewayConnection"),
    None: ("flurm.web.app:create_public_app", "LimitedHttpConnection"),
}
"""Maps a socket's file name (None for TCP) to its application and the `http_servers` class that controls access."""
SOCKET_MODES = {CONTROL_SOCKET: 0o600, REST_SOCKET: 0o666, UI_SOCKET: 0o600}
APP_MODULES = (
    "flurm.web.app",
    "flurm.web.console",
    "flurm.web.control",
    "flurm.web.routes",
    "flurm.web.rest_api.routes",
)
"""A running application holds functions of these modules, so it must be recreated when they are upgraded."""
DEFAULT_HOST = "127.0.0.1"

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The controller's HTTP servers for metrics, the web UI and the console, and their addresses."""

    server: HttpServerGroup | None
    addresses: tuple[str, ...]
    pending_sockets: tuple[socket.socket, ...] = ()
    """Open sockets whose servers have not started yet."""


class RestartServers(msgspec.Struct, frozen=True):
    """A message that hands the sockets to new HTTP servers and applications after a hot upgrade."""


class PrometheusExporter(GenServer[ControllerEnvironment]):
    """An actor that owns the controller's HTTP servers for metrics, the web UI and the console."""

    vsn = 2

    def init(self, args: dict[str, Any]) -> Ok:
        """Stop a predecessor's HTTP servers and open the sockets. The new servers start afterwards."""
        published = self.system.env.published
        if published.http_servers is not None:
            published.http_servers.stop()
            published.http_servers = None
        sockets = tuple(self._open_sockets(self.system.env.config))
        return Ok(State(None, tuple(map(_format_address, sockets)), sockets), continue_="serve")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        """Start the HTTP servers on the sockets that `init` opened."""
        return NoReply(State(self._start_servers(state.pending_sockets), state.addresses))

    def _open_sockets(self, config: Config) -> Iterator[socket.socket]:
        """Yield the listening sockets that can be opened, and publish the web UI's address or error."""
        host = config.http_host or DEFAULT_HOST
        if config.http_port:
            address = f"{bracket_ipv6(host)}:{config.http_port}"
            result = _try_listen(
                address, partial(listen_on_families, host, config.http_port, in_each_family=uses_ipv6(config))
            )
            self.system.env.published.page = WebUiStatus(address, result if isinstance(result, str) else None)
            if not isinstance(result, str):
                yield from result
        for path in (Path(config.state_dir, name) for name in SOCKET_MODES):
            local = _try_listen(str(path), partial(listen_on_path, path, SOCKET_MODES[path.name]))
            if not isinstance(local, str):
                yield local

    def _start_servers(self, sockets: Iterable[socket.socket]) -> HttpServerGroup:
        """Start an HTTP server on each socket, and publish and return the servers."""
        from flurm.net.server import http_servers
        from flurm.net.server.web_certificate import WebCertificate

        config, servers = self.system.env.config, []
        certificate = WebCertificate(config) if config.uses_https and config.http_port else None
        for sock in sockets:
            application, connection = APP_BY_SOCKET[
                Path(sock.getsockname()).name if sock.family == socket.AF_UNIX else None
            ]
            app = resolve_start(application)(self.system)
            tls = None if sock.family == socket.AF_UNIX else certificate
            servers.append(http_servers.start_http_server(app, sock, getattr(http_servers, connection), tls))
        running = self.system.env.published.http_servers = http_servers.HttpServerGroup(servers)
        return running

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Answer any request with the listening addresses of the HTTP servers."""
        return Reply(self.format_status(state), state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Raise NotImplementedError, because this actor accepts no casts."""
        raise NotImplementedError(repr(message))

    def handle_info(self, message: Any, state: State) -> NoReply:
        """On RestartServers, start new HTTP servers on the same sockets and drain the old ones."""
        if not isinstance(message, RestartServers) or state.server is None:
            return NoReply(state)
        old_servers = state.server
        new_servers = self._start_servers([sock.dup() for sock in old_servers.sockets])
        old_servers.drain()  # The request that triggered the upgrade still needs its response.
        return NoReply(State(new_servers, state.addresses))

    def terminate(self, reason: Any, state: State) -> None:
        """Stop the HTTP servers and close the sockets that have no server yet."""
        for sock in state.pending_sockets:
            sock.close()
        if state.server is not None:
            state.server.stop()
        self.system.env.published.http_servers = None

    def code_change(self, old_vsn: Any, state: Any, extra: Any) -> Any:
        """Restart the HTTP servers after a hot upgrade. The old ones keep serving until then."""
        self.info(self.pid, RestartServers())
        return state

    def runs_code_of(self, state: State) -> tuple[str, ...]:
        """Return the web application modules, whose hot upgrade requires new HTTP servers."""
        return APP_MODULES

    def format_status(self, state: State) -> Any:
        """Return the listening addresses of the HTTP servers."""
        return {"addresses": state.addresses}


def _try_listen[Opened](address: str, listen: Callable[[], Opened]) -> Opened | str:
    """Return the result of `listen()`. On OSError, log it and return the reason as a string."""
    try:
        return listen()
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)
        log.error("cannot listen on the HTTP address", address=address, reason=reason)
        return reason


def _format_address(sock: socket.socket) -> str:
    """Return a socket's local address as "host:port", or as a path for a Unix socket."""
    name = sock.getsockname()
    return name if isinstance(name, str) else f"{name[0]}:{name[1]}"
