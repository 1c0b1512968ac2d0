"""The partition manager actor, which validates partition commands.

Calls: Request(CreatePartition | UpdatePartition | DeletePartition) -> Reply or Unavailable.
Effects: proposes commands to consensus. The state manager replies to the caller after the commit.
Errors: a rejection is a return value. An exception caused by a request is logged and rejects that request.
"""

from typing import Any

import structlog

from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.names import CONSENSUS
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.nodes import partitions
from flurm.core.outcome import is_administrator
from flurm.core.records.enums import Refusal
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender

type PartitionCommand = c.CreatePartition | c.UpdatePartition | c.DeletePartition

log = structlog.get_logger(__name__)


class PartitionManager(GenServer[ControllerEnvironment]):
    """An actor that rejects invalid partition commands and proposes the valid ones."""

    vsn = 1
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        """Start with a count of zero proposed partition changes, which is the actor's only state."""
        return Ok({"changes": 0})

    def handle_call(self, request: Any, sender: Sender, state: Any) -> Reply | NoReply:
        """Reject an invalid partition command, or propose it to Raft so that the reply follows the commit."""
        match request:
            case m.Request(c.CreatePartition() | c.UpdatePartition() | c.DeletePartition() as command):
                refusal = self._handle_command(command, sender)
                if refusal is not None:
                    return Reply(refusal, state)
                state["changes"] += 1
                return NoReply(state)
        raise NotImplementedError(repr(request))

    def _handle_command(self, command: PartitionCommand, sender: Sender) -> Rejected | None:
        """Validate and propose a command. Return None, or a rejection if it is invalid or causes an exception."""
        cluster = self.system.env.published.cluster
        try:
            if not is_administrator(cluster, command.user_id):
                return Rejected(Refusal.USER_ID_MISSING)
            nodes = _node_list(command)
            if nodes is not None and partitions.resolve_nodes(cluster, nodes) is None:
                return Rejected(Refusal.INVALID_NODE_NAME)
            self.cast(CONSENSUS, m.propose(command, sender))
        except Exception:
            log.exception(
                "request failed with an unexpected error in the partition manager", command=type(command).__name__
            )
            return Rejected(Refusal.INTERNAL)
        return None


def _node_list(command: c.AnyCommand) -> str | None:
    """Return the node list that a command assigns to a partition.

    Return None if it has no list, or only adds or removes nodes.
    """
    match command:
        case c.CreatePartition(partition=partition):
            return partition.nodes
        case c.UpdatePartition(changes=changes):
            nodes = changes.get("nodes")
            return nodes if isinstance(nodes, str) and not nodes.startswith(partitions.SIGNS) else None
    return None
