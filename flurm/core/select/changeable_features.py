"""Constraints that name changeable features, which a node can activate for a job (node_features/helpers).

Such a constraint is expanded into alternatives, each a set of features that one node must have together. A node that
has no alternative active is rebooted into the first one that it offers. Without a RebootProgram, power saving's
ResumeProgram does that.
"""

from functools import lru_cache

from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.nodes import Node
from flurm.core.records.state_cache import StateCache
from flurm.core.select import features

MAX_ALTERNATIVES = 32
Alternatives = tuple[frozenset[str], ...]
_NODE_GROUPS = StateCache[None, list[tuple[Node, int]]]("settings node_order shape_version")
"""A forecast reaches the same `shape_version` with other features, and only its `settings` tell it apart."""


def alternatives(settings: Settings, text: str | None) -> Alternatives | None:
    """Return the alternatives of a constraint, () if it is not allowed, or None if it names no changeable feature."""
    helpers = settings.feature_helpers
    return _alternatives(text, helpers.features, helpers.mutually_exclusive) if helpers and text else None


@lru_cache(maxsize=64)
def _alternatives(text: str, changeable: frozenset[str], exclusive: tuple[tuple[str, ...], ...]) -> Alternatives | None:
    try:
        tree = features.parse_uncached(text)
    except features.FeatureExpressionError:
        return None  # The ordinary checks of constraints reject it.
    if changeable.isdisjoint(features.names_in(tree)):
        return None
    found = () if "[" in text or "*" in text else _expand(tree)
    return () if any(len(names.intersection(group)) > 1 for names in found for group in exclusive) else found


def _expand(tree: features.Expression) -> Alternatives:
    """Return the alternatives of a feature expression, or () if there are too many."""
    if isinstance(tree, features.Feature):
        return (frozenset({tree.name}),)
    found: Alternatives = ()
    for index, part in enumerate(map(_expand, tree.parts)):
        is_or = tree.or_flags[index] if isinstance(tree, features.OperatorChain) else isinstance(tree, features.AnyOf)
        found = found + part if is_or or not index else tuple(left | right for left in found for right in part)
        if not part or len(found) > MAX_ALTERNATIVES:
            return ()
    return found


def active_features(settings: Settings, node: Node) -> frozenset[str]:
    """Return a node's active features. Changeable ones are not active until the node reports them."""
    if node.active_features is not None:
        return frozenset(node.active_features)
    return frozenset(node.features).difference(settings.feature_helpers.features if settings.feature_helpers else ())


def features_to_activate(settings: Settings, node: Node, wanted: Alternatives) -> tuple[str, ...] | None:
    """Return the changeable features of the best alternative that a node can provide, or None if there is none."""
    helpers, active = settings.feature_helpers, active_features(settings, node)
    assert helpers is not None
    changeable = helpers.features
    possible = active | changeable.intersection(node.features)
    ranked = sorted(wanted, key=lambda names: not names <= active)
    choices = [tuple(sorted(names & changeable)) for names in ranked if names <= possible]
    fallback = choices[0] if choices and settings.power is not None else None
    return next((changes for changes in choices if settings.can_reboot or helpers.are_rebootless(changes)), fallback)


def matching_nodes(cluster: Cluster, wanted: Alternatives) -> tuple[int, int]:
    """Return the mask of the nodes that have an alternative active, and that of the others that can activate one."""
    cache = _NODE_GROUPS.for_state(cluster)
    if None not in cache:
        groups: dict[object, tuple[Node, int]] = {}
        for node in cluster.nodes.values():
            key = node.features, node.active_features
            groups[key] = node, groups.get(key, (node, 0))[1] | 1 << node.index
        cache[None] = list(groups.values())
    active = inactive = 0
    for node, mask in cache[None]:
        if any(map(active_features(cluster.settings, node).issuperset, wanted)):
            active |= mask
        elif features_to_activate(cluster.settings, node, wanted) is not None:
            inactive |= mask
    return active, inactive
