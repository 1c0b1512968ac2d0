"""Nodes that are half there: a node is well where the daemon at its address is the one that registers by its name.

An answer shows only that some daemon listens. It may be another node's, or one whose own messages do not arrive, or one
that hangs at its spool. None of these registers when it is asked to. So a flurmd is asked at each heartbeat until it
has, and after a few of them gets no further job. It is not set down: its jobs may be well, and the controller slow.

A registration shows only that some daemon has the name. One that comes because its daemon hears of no controller is
hearsay: it must neither keep a node up that cannot be reached, nor take the jobs of a namesake. The node is asked at
its address instead.

Methods that return a text say what the administrator is to be told.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from actors.net.agent_tasks import Kind, Sent
from flurm.core.commands import LaunchDone, RegisterNode
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node

__all__ = ["PATIENCE_BEATS", "Doubts", "is_hearsay"]

PATIENCE_BEATS = 3
_AWAY = NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN | NodeFlag.REBOOT_ISSUED


def is_hearsay(command: RegisterNode, node: Node) -> bool:
    """Whether a registration comes from a daemon that would have been spoken to, if it were a wanted node's."""
    if node.state is NodeState.FUTURE:  # nobody speaks to it, and that must not bring it back
        return command.unheard and not command.startup
    has_moved = command.reached_at is not None and command.reached_at[0] != node.address
    return command.unheard and _is_awake_flurmd(node) and not has_moved


class Doubts(msgspec.Struct):
    """Those of the controller in charge, by node."""

    owing: dict[str, int] = msgspec.field(default_factory=dict)
    """Heartbeats since a registration was asked for."""
    hearsay: dict[str, int] = msgspec.field(default_factory=dict)
    """When the daemon began whose word is being checked."""
    lost_launches: dict[str, dict[int, bool]] = msgspec.field(default_factory=dict)
    """By job whose launch has had no answer: whether a heartbeat has had one since."""

    def check(self, command: RegisterNode) -> None:
        """This hearsay has come, and its node is asked."""
        self.owing.setdefault(command.name, 0)
        self.hearsay[command.name] = command.facts.daemon_start_s

    def registered(self, command: RegisterNode, node: Node) -> str | None:
        """A registration is taken."""
        self.owing.pop(node.name, None)
        start_s = command.facts.daemon_start_s
        if self.hearsay.pop(node.name, start_s) == start_s or command.startup:
            return None
        return f"a second daemon registers by its name, beside that at {_place(node)}"

    def sent(self, sent: Sent, node: Node) -> str | None:
        """Take in what came of a task."""
        name, kind = node.name, sent.task.kind
        if sent.is_stuck or any(isinstance(each, LaunchDone) and each.error for each in sent.commands):
            self.owing.setdefault(name, 0)
        if kind is Kind.LAUNCH:
            return self._launched(sent)
        if kind not in (Kind.PING, Kind.REGISTER):
            return None
        lost = self.lost_launches.pop(name, None)
        if sent.reached:
            if lost:
                self.lost_launches[name] = dict.fromkeys(lost, True)
            return None
        if name in self.owing and not self.is_overdue(name):
            self.owing[name] = 0  # it has not heard the question
        if self.hearsay.pop(name, None) is None:
            return None
        return f"its daemon runs, but cannot be asked ({sent.error})"

    def _launched(self, sent: Sent) -> str | None:
        if sent.reached or sent.done:
            self.lost_launches.pop(sent.task.node, None)
            return None
        if not self.lost_launches.setdefault(sent.task.node, {}).setdefault(sent.task.job_id, False):
            return None
        return (
            f"it answers heartbeats, but not the launch of job {sent.task.job_id} ({sent.error}): "
            "large packets may get lost, or its user database hang"
        )

    def keep_to(self, nodes: Collection[str]) -> None:
        """Forget other nodes: in a cloud no name comes twice."""
        for table in (self.owing, self.hearsay, self.lost_launches):
            for name in [name for name in table if name not in nodes]:
                del table[name]

    def beat(self, node: Node, *, asks: bool) -> str | None:
        """A heartbeat goes to a node; it `asks` for a registration anyway. A text where that is overdue."""
        if not (asks or node.name in self.owing):
            return None
        if not _is_awake_flurmd(node):
            self.owing.pop(node.name, None)
            return None
        self.owing[node.name] = self.owing.get(node.name, 0) + 1
        if not self.is_overdue(node.name):
            return None
        return (
            f"{_place(node)} answers, but it does not register: that is another node's daemon, or it cannot reach "
            "this controller, or its spool hangs"
        )

    def is_overdue(self, name: str) -> bool:
        """Whether it has had time enough to register."""
        return self.owing.get(name, 0) > PATIENCE_BEATS


def _is_awake_flurmd(node: Node) -> bool:
    is_away = node.sleep or node.flags & _AWAY or node.state is NodeState.FUTURE
    return node.facts is not None and node.facts.is_flurm and not is_away


def _place(node: Node) -> str:
    return f"{node.address or node.hostname or node.name}:{node.port}"
