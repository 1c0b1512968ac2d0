"""Registrar: tells the controllers that this node is here, at start, when asked, and when none has been heard of.

Casts    "register", "prolog failed": register, and say that the node is not fit to run jobs
Infos    "register" (retry), "heartbeat", "partitions", "programs"
Effects  registrations to the controller in charge; before the first of them the site's health check; a warning for each
         partition that this node says it belongs to, and that the controllers do not have it in, and one where the
         site has programs for nodes and this one has no slurm.conf
"""

from __future__ import annotations

import time
from typing import Any

import msgspec
import structlog

from actors.node_daemon import messages as m
from actors.node_daemon.controllers import Controllers, refusal, retry_delay_s, return_code
from actors.node_daemon.environment import NodeEnvironment
from actors.node_daemon.registration import left_out, programs_named, registration, shape
from actors.node_daemon.settings import Settings
from flurm.net import rpc
from flurm.node import inventory
from flurm.node.cards.card import present
from flurm.node.inventory import Hardware
from flurm.node.spec import StepKey
from flurm.otp import GenServer, NoReply, Ok, OtpError, TimerRef
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import HostlistError
from protocol.messages import BuildInfoResponse, LastUpdate, PartitionInfoRequest, PartitionInfoResponse, ReturnCodeText

REGISTER, HEARTBEAT, PARTITIONS, PROGRAMS = "register", "heartbeat", "partitions", "programs"
PROLOG_FAILED = "prolog failed"
LAST_RETRY_S = 10.0
SETTLED_S = 1.0
"""After this time every controller knows what a registration has changed."""

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """Whether this node is registered, since when not, and the timer of the next attempt."""

    settings: Settings
    controllers: Controllers
    hardware: Hardware
    registered: bool = False
    joins: bool = True
    """Whether a dynamic node is still to say what it is: at its start and when asked, but never by itself once it has
    joined, or a node that was deleted would be back with its next heartbeat."""
    status: int = 0
    """What the next registration says of the last job here."""
    failures: int = 0
    retry: TimerRef | None = None
    last_s: float = 0.0
    left_out: dict[str, str] = {}
    """Partitions that do not have this node though it names them, and why: what was logged last."""
    compared: Settings | None = None
    """Those for which the site's programs were last asked about: it is done once for each reconfiguration."""
    lacks: bool = False
    """Whether a card was missing at the last heartbeat."""
    unheard: bool = False
    """Whether the controllers' silence is the only reason for the next registration."""


class Registrar(GenServer[NodeEnvironment]):
    """Keeps the node registered."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        env = self.system.env
        state = State(env.settings, env.controllers, shape(env.settings, inventory.hardware(env.settings.tmp_fs)))
        self.send_after(state.settings.heartbeat_s, HEARTBEAT)
        return Ok(state, continue_=REGISTER)

    def handle_continue(self, what: Any, state: State) -> NoReply:
        self.system.env.upkeep.check_health_now()
        self._register(state)
        return NoReply(state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        if message == PROLOG_FAILED:
            state.status, state.unheard = Errno.ESLURMD_PROLOG_FAILED, False
            self._register(state)
        if message == REGISTER:
            state.settings = self.system.env.settings
            state.hardware = shape(state.settings, inventory.hardware(state.settings.tmp_fs))
            state.joins, state.unheard = True, False
            self._register(state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case "register":
                state.retry = None
                self._register(state)
            case "heartbeat":
                silent_s = time.monotonic() - max(state.controllers.heard_monotonic_s, state.last_s)
                cards = state.settings.equipment.cards
                lacked, state.lacks = state.lacks, len(present(cards)) < len(cards)
                if (silent_s >= state.settings.heartbeat_s * 0.9 or lacked or state.lacks) and state.retry is None:
                    state.unheard = not (lacked or state.lacks)
                    self._register(state)
                self.send_after(state.settings.heartbeat_s, HEARTBEAT)
            case "partitions":
                self._look_at_partitions(state)
            case "programs":
                self._look_at_programs(state)
        return NoReply(state)

    def _look_at_partitions(self, state: State) -> None:
        request = PartitionInfoRequest(show_flags=ShowFlag.ALL)
        try:
            answer = state.controllers.call(MessageType.REQUEST_PARTITION_INFO, request).body
            if not isinstance(answer, PartitionInfoResponse):
                return
            found = left_out(state.settings, answer.partition_array)
        except (rpc.Unreachable, ProtocolError, HostlistError) as error:
            log.debug("cannot check this node's partitions with the controller", reason=str(error))
            return
        for name, why in found.items():
            if state.left_out.get(name) != why:
                log.warning("node was not added to a partition that it requested", partition=name, reason=why)
        state.left_out = found

    def _look_at_programs(self, state: State) -> None:
        try:
            site = state.controllers.call(MessageType.REQUEST_BUILD_INFO, LastUpdate()).body
        except (rpc.Unreachable, ProtocolError) as error:
            log.debug(
                "cannot query the controller for the configured prolog, epilog and other site programs",
                reason=str(error),
            )
            return
        state.compared = state.settings
        if isinstance(site, BuildInfoResponse) and (keys := programs_named(site)):
            log.warning(
                "prolog, epilog and other site programs will not run, because this node has no slurm.conf",
                keys=",".join(keys),
                remedy="set slurm_conf in the node's flurm.toml, or run `flurm slurmd --conf-server HOST`",
            )

    def _register(self, state: State) -> None:
        if state.retry is not None:
            self.cancel_timer(state.retry)
            state.retry = None
        try:
            steps = self.call(m.STEPS, m.ListSteps())
            answer = state.controllers.register(
                lambda version: registration(
                    state.settings,
                    state.hardware,
                    steps,
                    version,
                    started_s=self.system.env.started_s,
                    now_s=int(time.time()),
                    first=not state.registered,
                    joins=state.joins,
                    status=int(state.status),
                    unheard=state.unheard,
                ),
            )
        except (rpc.Unreachable, ProtocolError, OtpError) as error:
            self._retry_later(str(error), state)
            return
        code = answer.body.return_code if isinstance(answer.body, ReturnCodeText) else return_code(answer)
        if code == Errno.ESLURM_DUPLICATE_JOB_ID and state.unheard:
            if lost := _left_over(steps, answer):
                log.warning(
                    "another host has registered under this node name; terminating the stale job steps on this host",
                    steps=len(lost),
                )
                self.cast(m.STEPS, m.Disowned(lost))
        elif code:
            self._retry_later(refusal(code), state)
            return
        if not state.registered or state.failures:
            address, version = state.controllers.addresses[0], state.controllers.version
            log.info(
                "registered with the controller",
                controller=f"{address[0]}:{address[1]}",
                version=hex(version),
                jobs=len(steps),
            )
        if state.joins and state.settings.partitions:
            self.send_after(SETTLED_S, PARTITIONS)
        if not state.settings.programs.slurm_conf and state.compared is not state.settings:
            self.send_after(SETTLED_S, PROGRAMS)
        state.joins, state.status = False, 0
        state.registered, state.failures, state.last_s = True, 0, time.monotonic()

    def _retry_later(self, reason: str, state: State) -> None:
        state.failures += 1
        delay_s = retry_delay_s(state.failures, LAST_RETRY_S)
        log.warning("node registration failed; will retry", reason=reason, retry_s=round(delay_s, 1))
        state.retry = self.send_after(delay_s, REGISTER)

    def format_status(self, state: State) -> Any:
        return {"registered": state.registered, "failures": state.failures}


def _left_over(steps: tuple[StepKey, ...], refusal: rpc.Answer) -> tuple[StepKey, ...]:
    """All but what srun has begun for the last runs of the jobs that the controller names."""
    named = (refusal.body.err_msg or "").split(",") if isinstance(refusal.body, ReturnCodeText) else []
    last = {key.job_id: key.restart_count for key in sorted(steps) if str(key.job_id) in named}
    return tuple(key for key in steps if not (key.is_sruns and last.get(key.job_id) == key.restart_count))
