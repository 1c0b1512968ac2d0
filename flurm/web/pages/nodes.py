"""The map of nodes: a card for each where they are few, a small square where they are many."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from flurm.bridge.shown.nodes import marks_of, state_word
from flurm.bridge.states import node_state, with_use
from flurm.core.records.enums import NodeState
from flurm.core.records.gres import GPU
from flurm.core.records.nodes import Node
from flurm.web.pages.visit import Visit

__all__ = ["Card", "Load", "view"]

MOST_CARDS, PAGE, MOST_REASONS = 200, 2500, 200
GROUPS = {"idle": "good", "mixed": "runs", "allocated": "runs", "drained": "waits", "down": "bad"}
"""What `state` in the address may name, and its colour."""


class Load:
    """What some nodes have, and how much of it is given to jobs."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self.nodes = self.in_service = self.cpus = self.used_cpus = self.gpus = self.used_gpus = 0
        self.memory_mib = self.used_memory_mib = 0
        for node in nodes:
            self.nodes += 1
            self.in_service += node.is_schedulable
            self.cpus += node.cpus
            self.used_cpus += node.taken_cpus
            self.memory_mib += node.real_memory_mib
            self.used_memory_mib += node.used.memory_mib
            if node.gres or node.found:
                self.gpus += sum(each.count for each in node.devices if each.name == GPU)
                self.used_gpus += _used_gpus(node)


class Card:
    """A node for a template; `marks` are those of `marks_of`."""

    def __init__(self, node: Node, marks: Mapping[str, int]) -> None:
        self.node, self.load, self.group = node, Load([node]), _group(node)
        self.tone = GROUPS[self.group]
        word = state_word(node) | marks.get(node.name, 0)
        self.state = node_state(with_use(word, node.taken_cpus, node.job_cpus)).lower()
        self.gpu_types = sorted({each.type for each in node.devices if each.name == GPU and each.type})


def view(visit: Visit) -> dict[str, Any]:
    """Nodes by `partition`, `state`, and `q`: a piece of a name, of a feature or of a GPU's type."""
    context, query = visit.context, visit.query
    nodes, partitions = visit.viewer.nodes(context), visit.viewer.partitions(context)
    if wanted := query.get("partition"):
        mask = next((each.node_mask for each in partitions if each.name == wanted), 0)
        nodes = [node for node in nodes if mask >> node.index & 1]
    if text := query.get("q", "").strip().lower():
        nodes = [node for node in nodes if text in " ".join((node.name, *node.features, node.gres or "")).lower()]
    load, counts = Load(nodes), Counter(map(_group, nodes))
    if wanted := query.get("state"):
        nodes = [node for node in nodes if _group(node) == wanted]
    before, marks = visit.before(len(nodes), PAGE), marks_of(context.cluster)
    away = [node for node in nodes if node.reason and not node.is_schedulable]
    return {
        "sees_nodes": visit.viewer.sees_nodes(),
        "load": load,
        "groups": GROUPS,
        "counts": counts,
        "cards": [Card(node, marks) for node in nodes[before : before + PAGE]],
        "are_many": len(nodes) > MOST_CARDS,
        "away": [Card(node, marks) for node in away[:MOST_REASONS]],
        "before": before,
        "total": len(nodes),
        "per_page": PAGE,
        "partitions": [each.name for each in partitions],
    }


def _group(node: Node) -> str:
    if not node.is_schedulable:
        if node.is_missed:
            return "down"
        return "idle" if node.is_off and not node.is_out else "drained"
    return {NodeState.ALLOCATED: "allocated", NodeState.MIXED: "mixed"}.get(node.shown_state, "idle")


def _used_gpus(node: Node) -> int:
    return sum(each.count for each in node.used_gres if each.name == GPU)
