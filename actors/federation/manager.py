"""Federation manager: keeps a line to each sibling, and the federation's clock, while this controller is in charge.

Casts    Changed, from the state manager
Infos    LOOK, to itself, each second; outside of a federation it hears nothing
Effects  starts and wakes lines; TendFederation; tells the accounting daemon when the cluster has drained
Errors   what a new process would die of again costs one look (`Failures`)
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import Any

import msgspec
import structlog

from actors import messages as m
from actors.environment import ControllerEnvironment
from actors.names import JOB_MANAGER
from flurm.accounting.errors import Away
from flurm.accounting.keeper import Keeper
from flurm.core import commands as c
from flurm.core.effects import Reply
from flurm.core.federation import post
from flurm.core.records.cluster import Cluster
from flurm.otp import GenServer, NoReply, Ok, OtpError
from flurm.raft.effects import Reject

__all__ = ["FederationManager", "NotCommitted", "commit", "confirm", "line_name", "member_of"]

LINES = "flurm_sibling_lines"
LOOK = "look"
LOOK_S, COMMIT_S, DRAINED_AGAIN_S = 1.0, 8.0, 15.0

log = structlog.get_logger(__name__)


class NotCommitted(Exception):
    """Nobody knows whether a command was carried out, or whether this controller still leads."""


def line_name(sibling: int) -> str:
    """What the line to a sibling is called."""
    return f"flurm_line_{sibling}"


def member_of(env: ControllerEnvironment, sibling: int) -> str | None:
    """The name of the sibling with this number; None where there is none, or another controller is in charge."""
    federation = env.published.cluster.federation
    is_one = env.published.in_charge and federation is not None and sibling in federation.siblings
    return federation.members[sibling].name if federation is not None and is_one else None


def commit(process: GenServer[ControllerEnvironment], command: c.AnyCommand) -> Reply:
    """Have a command carried out, and wait for that. Raises NotCommitted."""
    reply: Reply = _ask(process, m.Request(command))
    return reply


def confirm(process: GenServer[ControllerEnvironment]) -> None:
    """Make sure that no other controller has come to speak for this cluster. Raises NotCommitted."""
    if process.system.env.peers is not None:
        _ask(process, m.Confirm())


def _ask(process: GenServer[ControllerEnvironment], request: m.Request | m.Confirm) -> Any:
    try:
        answer = process.call(JOB_MANAGER, request, COMMIT_S)
    except OtpError as error:
        raise NotCommitted(str(error)) from error
    if isinstance(answer, m.Unavailable | Reject):
        raise NotCommitted(answer.reason.value)
    return answer


class State(msgspec.Struct):
    """What is under way."""

    looks: bool = False
    drained_s: float | None = None
    """When the accounting daemon was last told so."""


class FederationManager(GenServer[ControllerEnvironment]):
    """What is to be sent stands in the cluster's state: it only says when to look."""

    vsn = 1
    coalesced = (m.Changed,)

    def init(self, args: dict[str, Any]) -> Ok:
        if (cluster := self.system.env.published.known_cluster) is not None and cluster.federation is not None:
            self.cast(self.pid, m.Changed())
        return Ok(State())

    def handle_cast(self, message: Any, state: State) -> NoReply:
        self._wake_lines(state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        if message == LOOK:
            state.looks = False
            if self._wake_lines(state):
                with self.system.env.failures.of("periodic federation checks"):
                    self._look(self.system.env.published.cluster, state)
        return NoReply(state)

    def _wake_lines(self, state: State) -> bool:
        """Whether there is a federation to look after."""
        cluster = self.system.env.published.cluster
        if cluster.federation is None or not self.system.env.published.in_charge:
            return False
        for sibling in cluster.federation.siblings:
            name = line_name(sibling)
            if self.system.whereis(name) is None:
                with contextlib.suppress(OtpError):  # at the next look, then
                    own = {"sibling": sibling, "name": cluster.federation.members[sibling].name}
                    self.system.start_child(LINES, own, name)
            elif post.waiting(cluster, sibling):
                self.cast(name, m.Changed())
        if not state.looks:
            state.looks = True
            self.send_after(LOOK_S, LOOK)
        return True

    def _look(self, cluster: Cluster, state: State) -> None:
        from flurm.core.federation import rules

        env, now_s = self.system.env, int(self.now_s())
        if rules.is_due(cluster, now_s):
            with contextlib.suppress(NotCommitted):
                commit(self, c.TendFederation(now_s=now_s))
        if cluster.federation is None or not cluster.federation.here.is_draining or cluster.pending or cluster.active:
            return
        owes = any(post.waiting(cluster, n) for n, each in env.published.contacts.copy().items() if each.is_open)
        is_told = state.drained_s is not None and self.monotonic_s() - state.drained_s < DRAINED_AGAIN_S
        if env.accounts is not None and not owes and not is_told:
            state.drained_s = self.monotonic_s()
            tell = partial(_tell_drained, env.accounts, leaves=cluster.federation.here.is_leaving)
            self.system.beside(tell, "notifies the accounting daemon that the cluster has drained")


def _tell_drained(keeper: Keeper, *, leaves: bool) -> None:
    try:
        keeper.has_drained(leaves=leaves)
    except Away as error:
        log.warning("cannot notify the accounting daemon that this federated cluster has drained", reason=str(error))
