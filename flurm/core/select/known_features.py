"""Tests whether any node has a feature, usually without scanning the nodes."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node

MAX_HINTS = 4096
_last_found_on: dict[str, str] = {}
"""The node on which each feature was last found. Each use verifies the entry, so it never needs invalidating."""


class KnownFeatures:
    """The features of a cluster's nodes, as a container."""

    def __init__(self, cluster: Cluster, *, include_active: bool = False) -> None:
        """Cover the nodes' available features and, with `include_active`, their active ones."""
        self._nodes, self._include_active = cluster.nodes, include_active
        self._node_by_feature: dict[str, str] | None = None

    def __contains__(self, feature: object) -> bool:
        """Return whether some node has the feature. One instance scans the nodes at most once."""
        name = str(feature)
        hint = self._nodes.get(_last_found_on.get(name, ""))
        if hint is not None and name in self._features_of(hint):
            return True
        if self._node_by_feature is None:
            self._node_by_feature = {
                found: node.name for node in self._nodes.values() for found in self._features_of(node)
            }
        if name not in self._node_by_feature:
            return False
        if len(_last_found_on) >= MAX_HINTS:
            _last_found_on.clear()
        _last_found_on[name] = self._node_by_feature[name]
        return True

    def _features_of(self, node: Node) -> tuple[str, ...]:
        """Return the features of one node that count."""
        if self._include_active and node.active_features:
            return (*node.features, *node.active_features)
        return node.features
