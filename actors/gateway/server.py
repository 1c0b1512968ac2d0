"""The gateway, an actor in its own OS process that runs the HTTPS server on the keeper's socket.

Casts: Serve from the keeper.
Infos: TICK from its timer.
Effects: runs the server on a thread, whose handlers call the keeper.
Errors: it crashes if the server's thread has failed. It stops when idle, and after a hot upgrade.
"""

import gc
import socket
import time
from typing import TYPE_CHECKING, Any, Literal

from msgspec.structs import replace

from flurm.config.records import Config
from flurm.controller.gateway.messages import Serve
from flurm.net import transport
from flurm.otp import GenServer, NoReply, Ok, Stop
from flurm.portable.kernel import trim_heap
from protocol.gateway import KEEP_ALIVE_S, SERVER_NAME
from protocol.tunnels import CHUNK_BYTES

if TYPE_CHECKING:
    from flurm.net.server.http_servers import HttpServer

TICK: Literal["tick"] = "tick"
TICK_INTERVAL_S = 1.0
IDLE_TIMEOUT_S = 600.0
TRIM_WITHIN_S = 4 * TICK_INTERVAL_S
"""The buffers of a transfer are given back so soon after the last request."""


class State:
    """The application and its server, once the keeper has sent the socket."""

    def __init__(self) -> None:
        self.app: Any = None
        self.http: HttpServer | None = None
        self.is_copy = False

    def count_connections(self) -> int:
        """Return the number of open connections."""
        return len(self.http.server.server_state.connections) if self.http else 0

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy nothing to another process, because threads and connections cannot move."""
        return State, (), {"is_copy": True}


class Gateway(GenServer[Any]):
    """An actor that serves the gateway's routes."""

    isolated = True

    def init(self, args: dict[str, Any]) -> Ok:
        """Wait for the socket."""
        self.send_after(TICK_INTERVAL_S, TICK)
        return Ok(State())

    def handle_cast(self, message: Serve, state: State) -> NoReply:
        """Start the server, or give it a new configuration."""
        if message.listening is not None:
            self._start_server(message.config, message.listening, state)
        elif state.app is not None:
            state.app.state.config = message.config
        return NoReply(state)

    def _start_server(self, config: Config, listening: socket.socket, state: State) -> None:
        # The controller imports this module too, and has no use for these.
        from flurm.controller.gateway.app import create_app
        from flurm.controller.gateway.tunnels import MAX_TUNNELS
        from flurm.net.server.fd_budget import raise_fd_limit
        from flurm.net.server.http_servers import LimitedHttpConnection, start_http_server
        from flurm.net.server.web_certificate import WebCertificate
        from flurm.trees.calls import reuse_buffers

        reuse_buffers()
        transport.set_default(config)
        raise_fd_limit(2 * MAX_TUNNELS)
        certificate = WebCertificate(_with_cluster_certificate(config)) if config.gateway_port else None
        state.app = create_app(self.system, config)
        state.http = start_http_server(
            state.app, listening, LimitedHttpConnection, certificate, CHUNK_BYTES, KEEP_ALIVE_S
        )
        gc.freeze()

    def handle_info(self, message: Literal["tick"], state: State) -> NoReply | Stop:
        """Stop if nothing has been served for a long time. The keeper still listens."""
        if state.http is not None and not state.http.thread.is_alive():
            raise RuntimeError("the gateway's HTTP server has failed")
        is_idle = state.app is not None and time.monotonic() > state.app.state.turns.used_s + IDLE_TIMEOUT_S
        if state.is_copy or (is_idle and not state.count_connections()):
            return Stop("normal", state)
        if state.app is not None and TICK_INTERVAL_S < time.monotonic() - state.app.state.turns.used_s < TRIM_WITHIN_S:
            trim_heap()
        self.send_after(TICK_INTERVAL_S, TICK)
        return NoReply(state)

    def format_status(self, state: State) -> Any:
        """Return the number of open connections."""
        return {"connections": state.count_connections()}


def _with_cluster_certificate(config: Config) -> Config:
    """Return the settings under which the web UI would get a certificate for SERVER_NAME from the cluster's CA."""
    return replace(config, http_certificate="", http_cluster_certificate=True, http_allowed_hosts=(SERVER_NAME,))
