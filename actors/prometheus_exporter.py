"""Prometheus exporter: serves HTTP, to all on `http_port` and the users' socket, to its user on the control socket.

Both sockets lie in the state directory. The control socket has an application of its own, with the console in it.

Calls    "status" -> dict
Infos    Renew
Continue "serve": loading what that takes is a sixth of a start, and Slurm's clients need not wait
Effects  threads with the HTTP servers; metrics are read off the published state when they are asked for
Errors   a port that is taken is reported and costs the page and the metrics, never the cluster
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
import structlog

from actors.environment import ControllerEnvironment
from actors.published import Page
from flurm.config import Config
from flurm.config.addresses import uses_ipv6
from flurm.config.nearby import CONTROL_SOCKET, USERS_SOCKET
from flurm.config.records import bracketed
from flurm.net.ports import listening_at_all_of
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.otp.specs import resolve

if TYPE_CHECKING:
    from actors.net.http_servers import Servers

SERVED = {
    CONTROL_SOCKET: ("flurm.web.app:create_control", "OwnersConnection"),
    USERS_SOCKET: ("flurm.web.app:create", "UsersConnection"),
    None: ("flurm.web.app:create", "Connection"),
}
"""Name of a socket's file, None for TCP -> its application, and who may connect (a class of `http_servers`)."""
MODES = {CONTROL_SOCKET: 0o600, USERS_SOCKET: 0o666}
CODE = ("flurm.web.app", "flurm.web.console", "flurm.web.control", "flurm.web.page", "flurm.web.rest")
"""Modules whose functions a running application holds, which therefore go on as they were when the modules change."""
THIS_HOST = "127.0.0.1"
_Opened = TypeVar("_Opened")

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The HTTP servers and where they listen."""

    server: Servers | None
    addresses: tuple[str, ...]
    unserved: tuple[socket.socket, ...] = ()
    """Until there are servers."""


class Renew(msgspec.Struct, frozen=True):
    """The code has changed: have new servers, with new applications, take over the sockets."""


class PrometheusExporter(GenServer[ControllerEnvironment]):
    """Shows the tree and its figures to the world."""

    vsn = 2

    def init(self, args: dict[str, Any]) -> Ok:
        published = self.system.env.published
        if published.http_servers is not None:
            published.http_servers.stop()
            published.http_servers = None
        sockets = tuple(self._opened(self.system.env.config))
        return Ok(State(None, tuple(map(_shown, sockets)), sockets), continue_="serve")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        return NoReply(State(self._serve(state.unserved), state.addresses))

    def _opened(self, config: Config) -> Iterator[socket.socket]:
        """The sockets to serve on, but for those that cannot be had; what became of the page is told by then."""
        host = config.http_host or THIS_HOST
        if config.http_port:
            where = f"{bracketed(host)}:{config.http_port}"
            found = _tried(
                where, partial(listening_at_all_of, host, config.http_port, in_each_family=uses_ipv6(config))
            )
            self.system.env.published.page = Page(where, found if isinstance(found, str) else None)
            if not isinstance(found, str):
                yield from found
        for path in (Path(config.state_dir, name) for name in MODES):
            local = _tried(str(path), partial(_unix_socket, path))
            if not isinstance(local, str):
                yield local

    def _serve(self, sockets: Iterable[socket.socket]) -> Servers:
        from actors.net import http_servers

        servers = []
        for each in sockets:
            application, connection = SERVED[Path(each.getsockname()).name if each.family == socket.AF_UNIX else None]
            made = resolve(application)(self.system)
            servers.append(http_servers.serve(made, each, getattr(http_servers, connection)))
        served = self.system.env.published.http_servers = http_servers.Servers(servers)
        return served

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        return Reply(self.format_status(state), state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        raise NotImplementedError(repr(message))

    def handle_info(self, message: Any, state: State) -> NoReply:
        if not isinstance(message, Renew) or state.server is None:
            return NoReply(state)
        before = state.server
        after = self._serve([each.dup() for each in before.sockets])
        before.retire()  # the request that has changed the code is still to be answered
        return NoReply(State(after, state.addresses))

    def terminate(self, reason: Any, state: State) -> None:
        for each in state.unserved:
            each.close()
        if state.server is not None:
            state.server.stop()
        self.system.env.published.http_servers = None

    def code_change(self, old_vsn: Any, state: Any, extra: Any) -> Any:
        """Servers are renewed once the upgrade is done; until then, and where it fails, the old ones go on."""
        self.info(self.pid, Renew())
        return state

    def runs_code_of(self, state: State) -> tuple[str, ...]:
        return CODE

    def format_status(self, state: State) -> Any:
        return {"addresses": state.addresses}


def _tried(where: str, open_one: Callable[[], _Opened]) -> _Opened | str:
    """What is opened, or why it cannot be had."""
    try:
        return open_one()
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)
        log.error("cannot listen on the HTTP address", address=where, reason=reason)
        return reason


def _unix_socket(path: Path) -> socket.socket:
    """A socket that those can reach whom it is for: who holds the state directory may replace a stale one."""
    path.unlink(missing_ok=True)
    opened = socket.socket(socket.AF_UNIX)
    os.fchmod(opened.fileno(), 0o600)  # the file is made with the mode of the socket: at no time can others open it
    opened.bind(str(path))
    path.chmod(MODES[path.name])
    opened.listen()
    return opened


def _shown(opened: socket.socket) -> str:
    name = opened.getsockname()
    return name if isinstance(name, str) else f"{name[0]}:{name[1]}"
