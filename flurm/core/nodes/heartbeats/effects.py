"""The outputs of the liveness state machine. The node manager executes them in order, for the event's node."""

import msgspec

from flurm.core.commands import LaunchDone, NodesMissing, NodesResponded, RegisterNode
from flurm.core.effects import Done, Rejected


class SendPing(msgspec.Struct, frozen=True):
    """Ping the node. With `register`, ask it to register instead."""

    register: bool = False


class Propose(msgspec.Struct, frozen=True):
    """An instruction to propose a node or launch status command to the Raft log."""

    command: NodesMissing | NodesResponded | LaunchDone
    is_optional: bool = False
    """Whether it may be dropped while consensus has a backlog, because a later heartbeat repeats it."""


class ProbeFromPeers(msgspec.Struct, frozen=True):
    """Ask the other controllers whether they reach the silent nodes (`flurm.core.nodes.reachability`)."""


class LogSilence(msgspec.Struct, frozen=True):
    """Log that a node which was responding did not answer."""

    error: str


class ReportProblem(msgspec.Struct, frozen=True):
    """Warn the administrator in the log and in the health status."""

    problem: str


class DeferRegistration(msgspec.Struct, frozen=True):
    """An instruction to hold back a node registration until its sender is verified.

    With `hold_reply`, the sender's reply should wait for a later `ReplyToHeld`.
    """

    command: RegisterNode
    hold_reply: bool = False


class AcceptRegistration(msgspec.Struct, frozen=True):
    """An instruction to accept a node registration that was held back to verify its sender."""

    command: RegisterNode


class ReplyToHeld(msgspec.Struct, frozen=True):
    """Send the reply that the sender of a deferred registration is waiting for."""

    reply: Done | Rejected


class TerminateOrphans(msgspec.Struct, frozen=True):
    """Terminate these jobs on the node and ask it to register again, instead of proposing its registration.

    An orphan job is one that a node daemon reports although the cluster state does not allocate that node to it.
    """

    job_ids: tuple[int, ...]


Effect = (
    SendPing
    | Propose
    | ProbeFromPeers
    | LogSilence
    | ReportProblem
    | DeferRegistration
    | AcceptRegistration
    | ReplyToHeld
    | TerminateOrphans
)
