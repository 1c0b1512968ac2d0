"""Messages between the controller's actors.

tests/support/faults/communication_matrix.py lists which actors may send to each other.
"""

import math
from collections.abc import Sequence
from typing import Any, Never, NoReturn

import msgspec

from flurm.core.commands import AnyCommand, encode
from flurm.core.effects import Effect, JobEnded
from flurm.core.records.cluster import Cluster
from flurm.otp import Sender
from flurm.raft.effects import RejectReason
from flurm.raft.records import Configuration, Entry
from flurm.sched.queue import PackedOrder
from flurm.storage.errors import BlobsLostError
from protocol.leases import LeaseRequest


class UnknownMessageError(NotImplementedError):
    """An actor received a message that it does not handle, such as a broadcast to all pykka actors."""


def reject_unknown(message: Never) -> NoReturn:
    """Raise UnknownMessageError. Type checkers verify that the caller handles every member of its message union."""
    raise UnknownMessageError(repr(message))


class Request(msgspec.Struct, frozen=True):
    """A call that asks a manager actor to commit a command that changes the cluster state.

    The reply is the state machine's Reply, or Unavailable.
    """

    command: AnyCommand


class CallerToken(msgspec.Struct, frozen=True):
    """A tag on a Raft request that names the caller to which the consensus actor replies directly."""

    sender: Sender


class Unavailable(msgspec.Struct, frozen=True):
    """The reply to a command that could not be committed to the Raft log.

    The command had no effect, unless the reason is a loss of leadership.
    """

    reason: RejectReason
    detail: str


class Proposal(msgspec.Struct, frozen=True):
    """The local data that accompanies a proposed Raft entry: its command and the waiting caller.

    Keeping the command saves decoding it after the commit.
    """

    command: AnyCommand
    reply_to: Sender | None = None


class Propose(msgspec.Struct, frozen=True):
    """A message that asks the consensus actor to append `data` to the Raft log.

    `token` is any local value, and is handed back with the commit.
    """

    data: bytes
    token: Any = None


def propose(command: AnyCommand, reply_to: Sender | None = None) -> Propose:
    """Build the message that proposes a command to Raft. `reply_to` gets the reply after the commit."""
    return Propose(encode(command), Proposal(command, reply_to))


class RenewLeases(msgspec.Struct, frozen=True):
    """A call to the job manager with a node's lease request. The reply is a LeaseReply, or None for "ask again"."""

    request: LeaseRequest
    read_index: int
    """The commit index at which leadership was confirmed after the request had arrived."""


class LeaseRenewal(msgspec.Struct, frozen=True):
    """A lease request that the job manager forwards to the lease manager, with the caller to reply to."""

    call: RenewLeases
    reply_to: Sender


class ConfirmLeadership(msgspec.Struct, frozen=True):
    """A call to the job manager that confirms leadership before a read that must be current.

    Consensus replies with ReadReady once it is sure that no other controller leads, or with Reject.
    """


class Recovered(msgspec.Struct, frozen=True):
    """The reply to `Recover`: the newest snapshot, its last index, and the entries committed after it.

    `configuration` and `term` are those of the snapshot. `leading_term` is the term in which this member is leader, or
    0 if it is not.
    """

    snapshot: bytes | None
    index: int
    entries: Sequence[Entry] = ()
    configuration: Configuration | None = None
    leading_term: int = 0
    term: int = 0


class Recover(msgspec.Struct, frozen=True):
    """A call to consensus that returns the stored state and subscribes the caller to later commits."""


class Committed(msgspec.Struct, frozen=True):
    """A cast from consensus with committed entries for the state manager to apply in order."""

    entries: Sequence[Entry]
    tokens: Sequence[Any]


class LeadershipChanged(msgspec.Struct, frozen=True):
    """A cast from consensus to the state manager with the term in which this member leads, or 0."""

    leading_term: int


class SnapshotInstalled(msgspec.Struct, frozen=True):
    """A cast from consensus that asks the state manager to load a snapshot received from the leader.

    The snapshot has replaced the log up to `index`.
    """

    index: int
    configuration: Configuration


class DivergenceChanged(msgspec.Struct, frozen=True):
    """Tells the state manager that this controller's state now differs from, or matches, the majority's.

    The replica verifier casts it when `Published.is_diverged` changes.
    """


class Reload(msgspec.Struct, frozen=True):
    """A call that makes the state manager rebuild its state from the snapshot and log. The reply is None."""


class BecameActiveLeader(msgspec.Struct, frozen=True):
    """A cast from the state manager: this controller now leads and has applied all earlier entries."""


class MachineVersionChanged(msgspec.Struct, frozen=True):
    """A cast from the active leader's state manager: a newer state machine version is now active."""


class ConfigProposed(msgspec.Struct, frozen=True):
    """A cast that wakes the job manager, because `Published.is_configured_leader` may have changed."""


class Tick(msgspec.Struct, frozen=True):
    """The periodic timer message of a `Worker`."""


class CheckDirectories(msgspec.Struct, frozen=True):
    """A cast that tells the directory checker of a new job, so that it need not wait for its next tick."""


class JobsEnded(msgspec.Struct, frozen=True):
    """A cast from the state manager with the jobs that committed commands have ended."""

    jobs: tuple[JobEnded, ...]


class Reconfigured(msgspec.Struct, frozen=True):
    """A cast that notifies the node actors and the scheduler engine of a new local configuration."""


class ProposalRejected(msgspec.Struct, frozen=True):
    """A cast from consensus to the state manager when Raft rejects a proposal."""

    token: Any
    reason: RejectReason
    detail: str


class SnapshotStats(msgspec.Struct, frozen=True):
    """Success and failure statistics of snapshots or checkpoints, for status output and metrics."""

    taken: int = 0
    """The number written since the controller started."""
    took_s: float = math.nan
    """The duration of the latest successful write."""
    failed: int = 0
    failure: str | None = None
    """The error of the latest attempt, or None if it succeeded."""


class SnapshotFinished(msgspec.Struct, frozen=True):
    """The result that the background snapshot thread sends to the state manager."""

    index: int
    term: int
    error: str | None = None
    took_s: float = 0.0
    lost: BlobsLostError | None = None
    """Job scripts or environments that now exist only in the log."""
    paused_s: float = 0.0
    """The part of `took_s` spent in throttling pauses."""


class ExecuteEffects(msgspec.Struct, frozen=True):
    """A message from the state manager with side effects of committed commands, for an actor to execute."""

    effects: tuple[Effect, ...]


class NodeRequest(msgspec.Struct, frozen=True):
    """A node command that the job manager forwards to the node manager, with the caller to reply to."""

    command: AnyCommand
    reply_to: Sender | None


class StateChanged(msgspec.Struct, frozen=True):
    """A cast that wakes the scheduler (a job may be able to start) or federation (messages are waiting)."""


class RunCycle(msgspec.Struct, frozen=True):
    """A call that makes the scheduler engine run a cycle now. The reply is a CycleReport."""


class QueueOrder(msgspec.Struct, frozen=True):
    """A call to the queue manager that returns the pending job IDs in scheduling order."""

    cluster: Cluster
    now_s: int
    packed: bool = False
    """Whether the reply may be a `PackedOrder` instead of a tuple."""


class MakePlan(msgspec.Struct, frozen=True):
    """A call that asks a scheduler plugin which of the pending job IDs in `order` to start.

    The reply is a Plan, PlanFailed, or None if the plugin declines.
    """

    cluster: Cluster
    order: tuple[int, ...] | PackedOrder
    now_s: int
    from_scratch: bool = False
    """Whether a plugin that works in short cycles must evaluate the whole queue again."""


class PlanFailed(msgspec.Struct, frozen=True):
    """The reply of a scheduler plugin whose policy raised an exception."""

    reason: str


class CycleReport(msgspec.Struct, frozen=True):
    """The summary of one scheduling cycle."""

    queue_length: int = 0
    started: int = 0
    duration_us: int = 0
    proposed: bool = False
