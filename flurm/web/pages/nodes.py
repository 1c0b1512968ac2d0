"""The node map, which shows each node as a card, or as a small square in a large cluster."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from flurm.bridge.info.nodes import derived_node_flags, wire_node_state
from flurm.core.records.enums import NodeState
from flurm.core.records.gres import GPU, count_gpus
from flurm.core.records.nodes import Node
from flurm.slurm.state_names import format_node_state, with_cpu_usage
from flurm.web.pages.request import PageRequest

SHOWS_ONLY_STATE = True

MAX_CARDS, PAGE_SIZE, MAX_REASONS = 200, 2500, 200
STATE_GROUPS = {"idle": "good", "mixed": "runs", "allocated": "runs", "drained": "waits", "down": "bad"}
"""The allowed values of the `state` query parameter, with their CSS classes."""


class Utilization:
    """The total and allocated CPUs, memory and GPUs of a set of nodes."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        """Count the nodes and sum their total and allocated CPUs, memory and GPUs."""
        self.nodes = self.in_service = self.cpus = self.used_cpus = self.gpus = 0
        self.used_gpus: float = 0
        self.memory_mib = self.used_memory_mib = 0
        for node in nodes:
            self.nodes += 1
            self.in_service += node.is_schedulable
            self.cpus += node.cpus
            self.used_cpus += node.occupied_cpus
            self.memory_mib += node.real_memory_mib
            self.used_memory_mib += node.used.memory_mib
            if node.gres or node.reported_gres:
                self.gpus += sum(gres.count for gres in node.devices if gres.name == GPU)
                self.used_gpus += count_gpus(node.used_gres)


class NodeView:
    """A node's display values. `extra_flags` holds the reservation and planning state flags by node name."""

    def __init__(self, node: Node, extra_flags: Mapping[str, int]) -> None:
        """Compute a node's state text, utilization and GPU types for the web UI.

        `extra_flags` holds the reservation and planning state flags by node name.
        """
        self.node, self.load, self.group = node, Utilization([node]), _state_group(node)
        self.css_class = STATE_GROUPS[self.group]
        state_bits = wire_node_state(node) | extra_flags.get(node.name, 0)
        self.state = format_node_state(with_cpu_usage(state_bits, node.occupied_cpus, node.job_cpus)).lower()
        self.gpu_types = sorted({gres.type for gres in node.devices if gres.name == GPU and gres.type})


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the node map, filtered by `partition`, `state` and `q`.

    `q` matches part of a node's name, features or GPU type.
    """
    context, query = page.context, page.query
    nodes, partitions = page.viewer.nodes(context), page.viewer.partitions(context)
    if selected := query.get("partition"):
        mask = next((partition.node_mask for partition in partitions if partition.name == selected), 0)
        nodes = [node for node in nodes if mask >> node.index & 1]
    if text := query.get("q", "").strip().lower():
        nodes = [node for node in nodes if text in " ".join((node.name, *node.features, node.gres or "")).lower()]
    load, counts = Utilization(nodes), Counter(map(_state_group, nodes))
    if selected := query.get("state"):
        nodes = [node for node in nodes if _state_group(node) == selected]
    offset, extra_flags = page.list_offset(len(nodes), PAGE_SIZE), derived_node_flags(context.cluster)
    out_of_service = [node for node in nodes if node.reason and not node.is_schedulable]
    return {
        "can_see_nodes": page.viewer.can_see_nodes(),
        "load": load,
        "groups": STATE_GROUPS,
        "counts": counts,
        "node_views": [NodeView(node, extra_flags) for node in nodes[offset : offset + PAGE_SIZE]],
        "is_compact": len(nodes) > MAX_CARDS,
        "out_of_service": [NodeView(node, extra_flags) for node in out_of_service[:MAX_REASONS]],
        "offset": offset,
        "total": len(nodes),
        "per_page": PAGE_SIZE,
        "partitions": [partition.name for partition in partitions],
    }


def _state_group(node: Node) -> str:
    """Classify a node as idle, mixed, allocated, drained or down."""
    if not node.is_schedulable:
        if node.is_unexpectedly_down:
            return "down"
        return "idle" if node.is_powered_off and not node.is_out_of_service else "drained"
    return {NodeState.ALLOCATED: "allocated", NodeState.MIXED: "mixed"}.get(node.display_state, "idle")
