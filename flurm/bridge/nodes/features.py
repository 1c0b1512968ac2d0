"""Validation of ActiveFeatures against AvailableFeatures in `scontrol update nodename=`."""

from __future__ import annotations

from flurm.core.records.cluster import Cluster
from flurm.core.select.demand import features_of
from flurm.core.select.node_names import known_nodes
from protocol.messages import NodeUpdate

__all__ = ["has_valid_active_features"]


def has_valid_active_features(record: NodeUpdate, nodes: str, cluster: Cluster) -> bool:
    """Return whether each node's active features would be a subset of its available ones after the update."""
    if record.features is None and record.features_act is None:
        return True
    for node in map(cluster.nodes.__getitem__, known_nodes(cluster, nodes) or ()):
        available = node.features if record.features is None else _split_commas(record.features)
        active = features_of(node) if record.features_act is None else _split_commas(record.features_act)
        if not set(active) <= set(available):
            return False
    return True


def _split_commas(text: str) -> set[str]:
    return {item for item in text.split(",") if item}
