"""The feature that names a node's processor architecture (`architecture_features`), such as x86_64 or aarch64.

It is the `Arch` that the node's daemon reports, so a node has it from its first registration on. A configuration or an
update that replaces the node's features keeps it.
"""

import re

from flurm.core.nodes.numbering import recompute_partitions
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_node

_FEATURE_NAME = re.compile(r"[A-Za-z]\w{0,31}", re.ASCII)


def architecture_of(node: Node) -> str | None:
    """Return the architecture that a node has reported, unless a constraint could not name it."""
    name = node.facts.arch if node.facts else None
    return name if name and _FEATURE_NAME.fullmatch(name) else None


def with_feature(cluster: Cluster, node: Node) -> Node:
    """Add a node's architecture to its features if the cluster's settings ask for that."""
    if not cluster.settings.architecture_features or (name := architecture_of(node)) is None:
        return node
    active = node.active_features
    return node.with_(
        features=tuple(dict.fromkeys((*node.features, name))),
        active_features=None if active is None else tuple(dict.fromkeys((*active, name))),
    )


def on_registration(cluster: Cluster, before: Node, node: Node, now_s: int) -> tuple[Cluster, Node]:
    """Update the feature of a registering node, whose host may have been replaced by one of another architecture."""
    if not cluster.settings.architecture_features:
        return cluster, node
    is_new = architecture_of(before) != architecture_of(node)
    node = with_feature(cluster, _without(node, architecture_of(before)) if is_new else node)
    if not is_new and node.features == before.features:
        return cluster, node
    cluster = put_node(cluster, before.with_(features=node.features, active_features=node.active_features))
    return recompute_partitions(cluster, now_s), node  # A partition may take its dynamic nodes by feature.


def add_features(cluster: Cluster) -> Cluster:
    """Give all nodes their feature after a configuration has defined them."""
    for node in list(cluster.nodes.values()) if cluster.settings.architecture_features else ():
        if (changed := with_feature(cluster, node)) != node:
            cluster = put_node(cluster, changed)
    return cluster


def remove_features(cluster: Cluster) -> Cluster:
    """Take the feature from all nodes, except for dynamic nodes that declare it themselves."""
    for node in list(cluster.nodes.values()):
        if (name := architecture_of(node)) and name not in re.split("[ =,]", node.declared or ""):
            cluster = put_node(cluster, _without(node, name))
    return cluster


def _without(node: Node, name: str | None) -> Node:
    active = node.active_features
    return node.with_(
        features=tuple(each for each in node.features if each != name),
        active_features=None if active is None else tuple(each for each in active if each != name),
    )
