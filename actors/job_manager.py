"""The job manager actor, which validates job commands and proposes them.

Calls: Request with a job command (submit, update, kill, requeue, reserve ...) -> Reply or Unavailable. Node commands
are forwarded to the node manager, RenewLeases to the lease manager and ConfirmLeadership to consensus, which reply
directly.
Casts: Request for an epilog completion, which needs no reply; ConfigProposed.
Infos: its own timer for a node command that could not be forwarded.
Effects: proposes commands to consensus, and the state manager replies to the caller after the commit.
Errors: a rejection is a return value. An exception caused by a request is logged and rejects that request.

The leader's other work on jobs is in `actors.jobs`.
"""

from collections import deque
from typing import Any

import msgspec
import structlog

from flurm.bridge.released_fields import for_machine_version
from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.names import CONSENSUS, LEASE_MANAGER, NODE_MANAGER
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs import budget, validation
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.raft.events import Read

FORWARD_RETRY_DELAY_S = 0.05

Call = m.Request | m.ConfirmLeadership | m.RenewLeases
Cast = m.Request | m.ConfigProposed

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The job counters and the commands that are held back. The jobs themselves belong to the state manager."""

    ended: dict[str, int]
    """`Published.jobs_ended`, which the job manager only reads."""
    submitted: int = 0
    held: deque[tuple[c.AnyCommand, Sender | None]] = msgspec.field(default_factory=deque)
    """Commands that wait for a new leader's Configure command to be proposed first, with their callers."""


class JobManager(GenServer[ControllerEnvironment]):
    """Validates submissions and other job commands, and proposes them to Raft."""

    vsn = 1
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        """Take over a predecessor's count of submissions, which must not decrease."""
        published = self.system.env.published
        state = State(published.jobs_ended, published.job_counters.submitted if published.job_counters else 0)
        published.job_counters = state
        return Ok(state)

    def handle_call(self, request: Call, sender: Sender, state: State) -> Reply | NoReply:
        """Validate and submit a client's command, or forward a request to the actor that answers it."""
        match request:
            case m.Request(command):
                state.held.append((command, sender))
                self._submit_held(state)
            case m.ConfirmLeadership():
                self.cast(CONSENSUS, Read(m.CallerToken(sender)))
            case m.RenewLeases():
                if self.system.whereis(LEASE_MANAGER) is None:
                    return Reply(None, state)
                self.cast(LEASE_MANAGER, m.LeaseRenewal(request, sender))
            case _:
                m.reject_unknown(request)
        return NoReply(state)

    def handle_cast(self, message: Cast, state: State) -> NoReply:
        """Submit a command that needs no reply, or the commands that waited for the configuration."""
        match message:
            case m.Request(command):
                state.held.append((command, None))
                self._submit_held(state)
            case m.ConfigProposed():
                self._submit_held(state)
            case _:
                m.reject_unknown(message)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Try again to forward a node command."""
        if isinstance(message, m.NodeRequest):
            self._forward_to_node_manager(message)
        return NoReply(state)

    def _submit_held(self, state: State) -> None:
        """Submit the held commands in order, unless this leader has yet to propose its configuration."""
        published = self.system.env.published
        if published.is_active_leader and not published.is_configured_leader:
            return
        while state.held:
            command, sender = state.held.popleft()
            if sender is None:
                self._propose(command)
            elif (refusal := self._handle_command(command, sender, state)) is not None:
                self.reply(sender, refusal)

    def _handle_command(self, command: c.AnyCommand, sender: Sender, state: State) -> Rejected | None:
        """Validate a command and propose it to Raft, or forward it to the node manager.

        Return the rejection, or None if the command was accepted and `sender` will be answered later.
        """
        try:
            if (refusal := budget.check_command(self._cluster(), command)) is not None:
                return refusal
            if isinstance(command, c.Configure):
                command = for_machine_version(command, self._cluster().machine_version)
            if isinstance(command, c.SubmitJob):
                refusal = validation.validate_submission(self._cluster(), command)
                if refusal is not None:
                    return refusal
                state.submitted += command.task_count
                self.system.env.counters.jobs_submitted += command.task_count
            if isinstance(command, c.RegisterNode | c.UpdateNode | c.CreateNodes | c.DeleteNodes):
                self._forward_to_node_manager(m.NodeRequest(command, sender))
            else:
                self._propose(command, sender)
        except Exception:
            # Fail only this request. If it crashed the actor, a user could stop the cluster by resending it.
            log.exception("job request failed with an unexpected error", command=type(command).__name__)
            return Rejected(Refusal.INTERNAL)
        return None

    def _forward_to_node_manager(self, request: m.NodeRequest) -> None:
        """Forward a request to the node manager, retrying shortly if that actor is being restarted."""
        if self.system.whereis(NODE_MANAGER) is None:
            self.send_after(FORWARD_RETRY_DELAY_S, request)
        else:
            self.cast(NODE_MANAGER, request)

    def _propose(self, command: c.AnyCommand, sender: Sender | None = None) -> None:
        """Propose a command to consensus. `sender`, if given, gets the reply after the commit."""
        self.cast(CONSENSUS, m.propose(command, sender))

    def _cluster(self) -> Cluster:
        """Return the latest published cluster state."""
        return self.system.env.published.cluster
