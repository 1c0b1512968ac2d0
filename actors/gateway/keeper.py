"""The keeper, which holds the gateway's listening socket and starts the gateway when a client connects.

Calls: Run from the gateway -> Result.
Infos: TICK from its timer; Started from its thread; the gateway's exit.
Effects: listens on `gateway_port`, or else on a socket in the state directory, and sends the gateway each new
configuration.
Errors: an address that is in use is logged and tried again. A gateway that fails is started again for the next client,
after a delay that grows with each failure. It is a temporary child, so that it can never stop the controller.
"""

import contextlib
import selectors
import socket
from functools import partial
from pathlib import Path
from typing import Any, Literal

import msgspec
import structlog

from flurm.config.addresses import wildcard_address
from flurm.config.records import Config
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.gateway import messages as m
from flurm.net.ports import listen_on, listen_on_path
from flurm.otp import TEMPORARY, Child, Down, GenServer, MonitorRef, NoReply, Ok, OtpError, Sender, describe
from flurm.util import inherited_fds
from flurm.util.supervised_threads import LinkedThread, RestartIntensity
from protocol.gateway import SOCKET_NAME

TICK: Literal["tick"] = "tick"
TICK_INTERVAL_S = 1.0
DELAY_FACTOR = 30
"""A process costs more to start than the thread for which `RestartIntensity` computes its delays."""
CHILD = Child(
    m.GATEWAY,
    "actors.gateway.server:Gateway",
    restart=TEMPORARY,
    shutdown_ms=1000,
    description="serves file transfers and clients outside the cluster",
)

Address = tuple[str, int] | Path

log = structlog.get_logger(__name__)


class Started(msgspec.Struct, frozen=True):
    """The end of an attempt to start the gateway."""

    error: str = ""


class State(msgspec.Struct):
    """The listening socket, and either the thread that watches it or the gateway that serves it."""

    failures: RestartIntensity
    config: Config | None = None
    address: Address | None = None
    listening: socket.socket | None = None
    problem: str = ""
    watcher: tuple[LinkedThread, socket.socket] | None = None
    """The thread, and the socket whose closing ends it."""
    monitor: MonitorRef | None = None
    next_start_s: float = 0.0


class GatewayKeeper(GenServer[ControllerEnvironment]):
    """An actor that runs the gateway on demand, and runs functions in the controller for it."""

    def init(self, args: dict[str, Any]) -> Ok:
        """Listen for the gateway's clients."""
        self._adjust(state := State(RestartIntensity()))
        self.send_after(TICK_INTERVAL_S, TICK)
        return Ok(state)

    def handle_call(self, request: m.Run, sender: Sender, state: State) -> NoReply:
        """Run a function on a thread. The gateway limits how many it requests."""
        self.system.beside(partial(self._run, request, sender), "serves a request of the gateway")
        return NoReply(state)

    def _run(self, request: m.Run, sender: Sender) -> None:
        try:
            result = m.Result(request.function(self.system, *request.args))
        except m.HttpError as error:
            result = m.Result(error=error)
        except Exception:
            log.exception("gateway request failed in the controller", function=request.function.__name__)
            result = m.Result(error=m.HttpError(500, "the controller failed; its log has the reason"))
        self.reply(sender, result)

    def handle_info(self, message: Literal["tick"] | Started | Down, state: State) -> NoReply:
        """Follow the configuration, hand the socket to a new gateway, or take it back from one that has exited."""
        match message:
            case "tick":
                self.send_after(TICK_INTERVAL_S, TICK)
            case Started(error=""):
                self._stop_watching(state)
                if state.monitor is None:
                    state.monitor, state.config = self.monitor(m.GATEWAY), self.system.env.config
                    self.cast(m.GATEWAY, m.Serve(state.config, state.listening))
            case Started(error):
                self._stop_watching(state)
                self._delay_restart(error, state)
            case Down(ref, reason=reason) if ref is state.monitor:
                state.monitor = None
                if reason not in ("normal", "shutdown"):
                    self._delay_restart(describe(reason), state)
        self._adjust(state)
        return NoReply(state)

    def _delay_restart(self, reason: str, state: State) -> None:
        delay_s = DELAY_FACTOR * state.failures.record(self.monotonic_s())
        state.next_start_s = self.monotonic_s() + delay_s
        log.error("the gateway failed; it starts again for the next client", reason=reason, delay_s=delay_s)

    def _adjust(self, state: State) -> None:
        """Listen at the configured address, and watch the socket unless the gateway serves it."""
        config = self.system.env.config
        address = _listening_address(config)
        if state.monitor is None:
            if address != state.address:
                self._listen(address, state)
            if state.listening and not state.watcher and self.monotonic_s() >= state.next_start_s:
                ours, theirs = socket.socketpair()
                thread = LinkedThread("awaits a client of the gateway", partial(self._watch, state.listening, theirs))
                state.watcher = thread, ours
                thread.start()
        elif address != state.address:
            self.system.exit(m.GATEWAY, "shutdown")  # It has a duplicate of the old socket.
        elif config is not state.config:
            state.config = config
            self.cast(m.GATEWAY, m.Serve(config))

    def _listen(self, address: Address, state: State) -> None:
        self._close(state)
        try:
            state.listening = listen_on_path(address, 0o666) if isinstance(address, Path) else listen_on(*address)
        except OSError as error:
            if str(error) != state.problem:
                log.error("the gateway cannot listen; check gateway_port", address=str(address), reason=str(error))
            state.problem = str(error)
        else:
            state.address, state.problem = address, ""

    def _watch(self, listening: socket.socket, stop: socket.socket) -> None:
        """Start the gateway when a client connects, unless the other end of `stop` is closed first."""
        with stop, selectors.PollSelector() as selector:
            selector.register(listening, selectors.EVENT_READ)
            selector.register(stop, selectors.EVENT_READ)
            while not (ready := selector.select(TICK_INTERVAL_S)):
                pass  # A thread that never wakes could not be made to fail by fault injection.
            if any(key.fileobj is stop for key, _ in ready):
                return
        try:
            if not self.system.is_alive(m.GATEWAY):
                self.system.start_child(m.SUPERVISOR, CHILD)
        except (OtpError, OSError) as error:
            self.info(self.pid, Started(str(error) or repr(error)))
        else:
            self.info(self.pid, Started())

    def _stop_watching(self, state: State) -> None:
        if state.watcher is not None:
            (thread, stop), state.watcher = state.watcher, None
            stop.close()
            thread.join(TICK_INTERVAL_S)

    def _close(self, state: State) -> None:
        self._stop_watching(state)
        if state.listening is not None:
            state.listening.close()
        if isinstance(state.address, Path) and not inherited_fds.is_handing_over():
            with contextlib.suppress(OSError):
                state.address.unlink()
        state.listening = state.address = None

    def terminate(self, reason: Any, state: State) -> None:
        """Stop listening."""
        self._close(state)

    def format_status(self, state: State) -> Any:
        """Return the listening address, and whether the gateway runs."""
        return {"address": str(state.address), "problem": state.problem, "is_running": state.monitor is not None}


def _listening_address(config: Config) -> Address:
    """Return where the gateway listens. Remote clients may arrive at any of the host's addresses."""
    if not config.gateway_port:
        return Path(config.state_dir, SOCKET_NAME)
    return wildcard_address(config) if config.remote_access else config.slurmctld_host, config.gateway_port
