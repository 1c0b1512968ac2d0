"""The controller's log of nodes that leave or enter service.

It is derived from the difference between two cluster states, so it covers every cause of a drain.
"""

from collections import defaultdict

import structlog

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import OUT_OF_SERVICE, Node
from flurm.core.records.state_diff import changed_nodes
from flurm.core.select.node_names import compress

log = structlog.get_logger(__name__)


def log_service_changes(before: Cluster, after: Cluster) -> None:
    """Log the nodes that were drained, were set down or returned to service, with one line for each reason."""
    changes: dict[tuple[str, str | None], list[Node]] = defaultdict(list)
    for node in filter(None, map(after.nodes.get, changed_nodes(before, after))):
        if event := _describe_change(before.nodes.get(node.name), node):
            changes[event, node.reason].append(node)
    for (event, reason), nodes in changes.items():
        names = compress([node.name for node in sorted(nodes, key=lambda node: node.index)])
        if nodes[0].is_out_of_service:
            log.warning(event, node=names, reason=reason)
        else:
            log.info(event, node=names)


def _describe_change(old: Node | None, node: Node) -> str | None:
    """Return the log event for a change of a node, or None if it does not concern the node's service."""
    if node.state is NodeState.FUTURE:
        return None
    if not node.is_out_of_service:
        return "node returned to service" if old is not None and old.is_out_of_service else None
    is_drained, is_down = node.flags & OUT_OF_SERVICE, node.state is NodeState.DOWN
    if is_drained and not (old is not None and old.flags & OUT_OF_SERVICE):
        return "node drained"
    if is_down and not (old is not None and old.state is NodeState.DOWN):
        return "node set down"
    if old is not None and old.reason != node.reason:
        return "node drained" if is_drained else "node set down"
    return None
