"""Federation manager: maintains the outbound sibling connections and periodic checks on the active leader.

Casts    `StateChanged`, from the state manager
Infos    TICK, from its own timer every second; it receives nothing outside a federation
Effects  starts and wakes outbound connections; commits `FederationTick`; reports a drained cluster to accounting
Errors   an exception that would recur after a restart skips one tick (`FailureTracker`)
"""

import contextlib
from functools import partial
from typing import Any

import msgspec
import structlog

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.names import JOB_MANAGER
from flurm.core import commands as c
from flurm.core.effects import Reply
from flurm.core.federation import outbox
from flurm.core.records.cluster import Cluster
from flurm.otp import GenServer, NoReply, Ok, OtpError
from flurm.raft.effects import Reject

OUTBOUND_SUPERVISOR = "flurm_sibling_lines"
TICK = "tick"
TICK_INTERVAL_S, COMMIT_TIMEOUT_S, DRAINED_NOTICE_INTERVAL_S = 1.0, 8.0, 15.0

log = structlog.get_logger(__name__)


class NotCommittedError(Exception):
    """It is unknown whether a command was committed, or whether this controller is still the leader."""


def outbound_process_name(sibling: int) -> str:
    """Return the registered name of the actor that sends to the federation sibling with this ID."""
    return f"flurm_line_{sibling}"


def active_sibling_name(env: ControllerEnvironment, sibling: int) -> str | None:
    """Return a sibling's cluster name, or None if it is not a sibling or this controller is not the leader."""
    federation = env.published.cluster.federation
    is_active = env.published.is_active_leader and federation is not None and sibling in federation.siblings
    return federation.members[sibling].name if federation is not None and is_active else None


def commit(process: GenServer[ControllerEnvironment], command: c.AnyCommand) -> Reply:
    """Commit a command through the job manager and return its reply. Raises NotCommittedError."""
    reply: Reply = _call_job_manager(process, m.Request(command))
    return reply


def confirm_leadership(process: GenServer[ControllerEnvironment]) -> None:
    """Raise NotCommittedError unless this controller is confirmed to still be the leader."""
    if process.system.env.peers is not None:
        _call_job_manager(process, m.ConfirmLeadership())


def _call_job_manager(process: GenServer[ControllerEnvironment], request: m.Request | m.ConfirmLeadership) -> Any:
    """Call the job manager from the actor `process` and return its reply.

    Raises NotCommittedError if the call fails or Raft rejects the request.
    """
    try:
        reply = process.call(JOB_MANAGER, request, COMMIT_TIMEOUT_S)
    except OtpError as error:
        raise NotCommittedError(str(error)) from error
    if isinstance(reply, m.Unavailable | Reject):
        raise NotCommittedError(reply.reason.value)
    return reply


class State(msgspec.Struct):
    """The federation manager's timer state."""

    is_tick_scheduled: bool = msgspec.field(default=False, name="looks")
    drained_notice_s: float | None = msgspec.field(default=None, name="drained_s")
    """When the accounting daemon was last notified that the cluster has drained."""


class FederationManager(GenServer[ControllerEnvironment]):
    """The actor that starts and wakes outbound sibling connections, whose messages are in the cluster state."""

    vsn = 1
    coalesced = (m.StateChanged,)

    def init(self, args: dict[str, Any]) -> Ok:
        """Trigger the start of the connections to siblings if the cluster is in a federation."""
        if (cluster := self.system.env.published.known_cluster) is not None and cluster.federation is not None:
            self.cast(self.pid, m.StateChanged())
        return Ok(State())

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """On any message, start or wake the actors that send to the federation siblings."""
        self._wake_outbound(state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """On the tick timer, wake the connections to siblings and run the periodic federation checks."""
        if message == TICK:
            state.is_tick_scheduled = False
            if self._wake_outbound(state):
                with self.system.env.failures.guard("periodic federation checks"):
                    self._tick(self.system.env.published.cluster, state)
        return NoReply(state)

    def _wake_outbound(self, state: State) -> bool:
        """Start or wake each sibling's outbound actor. Return False if not federated or not the active leader."""
        cluster = self.system.env.published.cluster
        if cluster.federation is None or not self.system.env.published.is_active_leader:
            return False
        for sibling in cluster.federation.siblings:
            name = outbound_process_name(sibling)
            if self.system.whereis(name) is None:
                with contextlib.suppress(OtpError):  # The next tick retries.
                    args = {"sibling": sibling, "name": cluster.federation.members[sibling].name}
                    self.system.start_child(OUTBOUND_SUPERVISOR, args, name)
            elif outbox.peek_messages(cluster, sibling):
                self.cast(name, m.StateChanged())
        if not state.is_tick_scheduled:
            state.is_tick_scheduled = True
            self.send_after(TICK_INTERVAL_S, TICK)
        return True

    def _tick(self, cluster: Cluster, state: State) -> None:
        """Commit due federation maintenance, and notify accounting once a draining cluster is empty."""
        from flurm.core.federation import rules

        env, now_s = self.system.env, int(self.now_s())
        if rules.is_tick_due(cluster, now_s):
            with contextlib.suppress(NotCommittedError):
                commit(self, c.FederationTick(now_s=now_s))
        if (
            cluster.federation is None
            or not cluster.federation.local_member.is_draining
            or cluster.pending
            or cluster.active
        ):
            return
        has_undelivered = any(
            outbox.peek_messages(cluster, n) for n, contact in env.published.contacts.copy().items() if contact.is_open
        )
        recently_notified = (
            state.drained_notice_s is not None
            and self.monotonic_s() - state.drained_notice_s < DRAINED_NOTICE_INTERVAL_S
        )
        if env.accounts is not None and not has_undelivered and not recently_notified:
            state.drained_notice_s = self.monotonic_s()
            notify = partial(_notify_drained, env.accounts, is_leaving=cluster.federation.local_member.is_leaving)
            self.system.beside(notify, "notifies the accounting daemon that the cluster has drained")


def _notify_drained(backend: AccountingBackend, *, is_leaving: bool) -> None:
    """Tell the accounting daemon that this federated cluster has drained. An outage is only logged.

    `is_leaving` is whether the cluster is to be removed from the federation.
    """
    try:
        backend.report_drained(leaves=is_leaving)
    except AccountingUnavailableError as error:
        log.warning("cannot notify the accounting daemon that this federated cluster has drained", reason=str(error))
