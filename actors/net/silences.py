"""For how long nodes have not answered. The first question without an answer marks a node; heartbeats set it down.

Nodes are also pinged when a controller takes charge and at each configuration. Those pings may come within a second,
so only heartbeats tell how long a node has been silent.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

__all__ = ["Silence", "Silences"]


class Silence(msgspec.Struct):
    """What a node has left unanswered since it was last heard."""

    questions: int = 0
    heartbeats: int = 0
    marked: bool = False
    """Whether the state has been told of it."""


class Silences(msgspec.Struct):
    """Those of all nodes, as the controller in charge has seen them."""

    by_node: dict[str, Silence] = msgspec.field(default_factory=dict)
    beaten: set[str] = msgspec.field(default_factory=set)
    """Nodes whose answer to the last heartbeat is still to come."""

    def beat(self, nodes: Collection[str]) -> None:
        """A heartbeat goes to all nodes that there are. Others are forgotten: in a cloud no name comes twice."""
        self.beaten = set(nodes)
        self.by_node = {name: silence for name, silence in self.by_node.items() if name in self.beaten}

    def unanswered(self, name: str) -> Silence:
        """Count a question that a node has not answered."""
        silence = self.by_node.setdefault(name, Silence())
        silence.questions += 1
        silence.heartbeats += name in self.beaten
        self.beaten.discard(name)
        return silence

    def excuse(self, name: str) -> None:
        """It need not answer yet: it is known to be silent, and nothing counts against it."""
        self.by_node[name] = Silence()

    def heard(self, name: str) -> bool:
        """It has spoken; whether that ends a silence that counted."""
        self.beaten.discard(name)
        return self.by_node.pop(name, Silence()).questions > 0
