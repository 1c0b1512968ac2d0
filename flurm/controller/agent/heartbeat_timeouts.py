"""Tracks how long nodes have not responded.

The first unanswered request marks a node as not responding, and missed heartbeats eventually set it DOWN. Nodes are
also pinged after a leader change and on each reconfigure. Those pings can fall within one second, so only heartbeats
measure the duration.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

__all__ = ["HeartbeatTracker", "MissedResponses"]


class MissedResponses(msgspec.Struct):
    """Counts of the requests and heartbeats that a node has missed since its last response."""

    requests: int = 0
    heartbeats: int = 0
    marked: bool = False
    """Whether the node is already marked as not responding in the cluster state."""


class HeartbeatTracker(msgspec.Struct):
    """The active leader's record of missed responses for all nodes."""

    by_node: dict[str, MissedResponses] = msgspec.field(default_factory=dict)
    awaiting_response: set[str] = msgspec.field(default_factory=set)
    """Nodes that have not yet responded to the latest heartbeat."""

    def start_round(self, nodes: Collection[str]) -> None:
        """Record a heartbeat to all existing `nodes`, and discard other names, which a cloud never reuses."""
        self.awaiting_response = set(nodes)
        self.by_node = {name: missed for name, missed in self.by_node.items() if name in self.awaiting_response}

    def record_miss(self, name: str) -> MissedResponses:
        """Count an unanswered request and return the node's totals."""
        missed = self.by_node.setdefault(name, MissedResponses())
        missed.requests += 1
        missed.heartbeats += name in self.awaiting_response
        self.awaiting_response.discard(name)
        return missed

    def reset(self, name: str) -> None:
        """Track a node as unresponsive with zero misses, because it is not expected to respond yet."""
        self.by_node[name] = MissedResponses()

    def record_response(self, name: str) -> bool:
        """Clear a node's misses, and return whether it had any."""
        self.awaiting_response.discard(name)
        return self.by_node.pop(name, MissedResponses()).requests > 0
