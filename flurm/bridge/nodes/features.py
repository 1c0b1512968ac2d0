"""Features of nodes in `scontrol update nodename=`: those that are active are among those that there are."""

from __future__ import annotations

from flurm.core.places.demand import features_of
from flurm.core.places.names import known_nodes
from flurm.core.records.cluster import Cluster
from protocol.messages import NodeUpdate

__all__ = ["has_active_features"]


def has_active_features(record: NodeUpdate, nodes: str, cluster: Cluster) -> bool:
    """Whether on each of the nodes that there are the active features would be among the available ones."""
    if record.features is None and record.features_act is None:
        return True
    for node in map(cluster.nodes.__getitem__, known_nodes(cluster, nodes) or ()):
        available = node.features if record.features is None else _words(record.features)
        active = features_of(node) if record.features_act is None else _words(record.features_act)
        if not set(active) <= set(available):
            return False
    return True


def _words(text: str) -> set[str]:
    return {word for word in text.split(",") if word}
