"""The outputs of the liveness state machine. The node manager executes them in order, for the event's node."""

from __future__ import annotations

import msgspec

from flurm.core.commands import LaunchDone, NodesMissing, NodesResponded, RegisterNode
from flurm.core.effects import Done, Rejected


class SendPing(msgspec.Struct, frozen=True):
    """Ping the node. With `register`, ask it to register instead."""

    register: bool = False


class Propose(msgspec.Struct, frozen=True):
    """Propose a command to consensus."""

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
    """Do not propose this registration. With `hold_reply`, its reply should wait for `ReplyToHeld`."""

    command: RegisterNode
    hold_reply: bool = False


class AcceptRegistration(msgspec.Struct, frozen=True):
    """Accept a registration that was deferred earlier."""

    command: RegisterNode


class ReplyToHeld(msgspec.Struct, frozen=True):
    """Send the reply that the sender of a deferred registration is waiting for."""

    reply: Done | Rejected


Effect = (
    SendPing
    | Propose
    | ProbeFromPeers
    | LogSilence
    | ReportProblem
    | DeferRegistration
    | AcceptRegistration
    | ReplyToHeld
)
