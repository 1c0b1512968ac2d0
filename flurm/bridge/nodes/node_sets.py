"""Expansion of NodeSet names in administrators' node lists. The core receives the current members."""

from flurm.bridge.context import Context
from flurm.config.records import NodeSetConfig
from flurm.core.nodes.partitions import SIGNS
from flurm.core.records.nodes import Partition
from flurm.core.select.node_names import NodeListError, compress, split


def expand_node_sets(text: str | None, context: Context) -> str:
    """Replace each NodeSet in a node list with its nodes, repeating the set's + or - sign for each."""
    sets, text = context.config.node_sets, _with_commas(text)
    parts = [(part[0], part[1:]) if part.startswith(SIGNS) else ("", part) for part in _split_node_list(text)]
    if not any(name in sets for _, name in parts):
        return text
    lists = ((sign, _members(sets[name], context) if name in sets else [name]) for sign, name in parts)
    return ",".join(sign + item for sign, members in lists for item in members)


def node_set_changes(text: str, partition: Partition, context: Context) -> dict[str, object]:
    """Return the changes that a Nodes= value makes to a partition's NodeSets and dynamic features.

    The features determine which nodes join the partition later. A plain list replaces all sets; a list with + or -
    affects only the sets that it names.
    """
    replaces = not text.startswith(SIGNS)
    names, features = (set(), []) if replaces else (set(partition.node_sets), [*partition.dynamic_features])
    changes: dict[str, object] = {"dynamic_features": ()} if replaces else {}
    if replaces and partition.node_sets:
        changes["node_sets"] = ()
    for part in _split_node_list(text):
        if (node_set := context.config.node_sets.get(name := part.lstrip("".join(SIGNS)))) is None:
            continue
        features = [item for item in features if item != node_set.feature]
        if part.startswith("-"):
            names.discard(name)
        else:
            names.add(name)
            features += filter(None, [node_set.feature])
        ordered = tuple(item for item in context.config.node_sets if item in names)
        changes = {"node_sets": ordered, "dynamic_features": tuple(features)}
    return changes


def _with_commas(text: str | None) -> str:
    """Replace whitespace between names with commas, as needed for `NodeName="$(cat broken)"`."""
    return ",".join(filter(None, (token.strip(",") for token in (text or "").split()))) or text or ""


def _split_node_list(text: str | None) -> list[str]:
    """Split a node list into its unexpanded host ranges. A malformed list gives an empty result."""
    try:
        return split(_with_commas(text))
    except NodeListError:
        return []  # The core rejects the list later.


def _members(node_set: NodeSetConfig, context: Context) -> list[str]:
    """Return the host ranges of a NodeSet: its listed nodes and the nodes that have its feature."""
    nodes = context.cluster.nodes
    with_feature = [name for name in context.cluster.node_order if node_set.feature in nodes[name].features]
    return _split_node_list(node_set.nodes) + _split_node_list(compress(with_feature))
