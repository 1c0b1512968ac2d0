"""Names of NodeSet lines in the node lists of administrators. The core is told the nodes that they stand for now."""

from __future__ import annotations

from flurm.bridge.context import Context
from flurm.config.records import NodeSetConfig
from flurm.core.nodes.partitions import SIGNS
from flurm.core.places.names import BadNodeList, compress, split
from flurm.core.records.nodes import Partition

__all__ = ["sets_after", "without_sets"]


def without_sets(text: str | None, context: Context) -> str:
    """The list with the nodes of each set in its place, and the set's sign, if any, before each of these."""
    sets, text = context.config.node_sets, _with_commas(text)
    parts = [(part[0], part[1:]) if part.startswith(SIGNS) else ("", part) for part in _parts(text)]
    if not any(name in sets for _, name in parts):
        return text
    lists = ((sign, _members(sets[name], context) if name in sets else [name]) for sign, name in parts)
    return ",".join(sign + each for sign, members in lists for each in members)


def sets_after(text: str, partition: Partition, context: Context) -> dict[str, object]:
    """What a list changes of a partition's sets, and of the features by which nodes that join later belong to it.

    A whole list takes the place of all; in one with signs only the sets that it names count.
    """
    is_whole = not text.startswith(SIGNS)
    names, features = (set(), []) if is_whole else (set(partition.node_sets), [*partition.dynamic_features])
    changes: dict[str, object] = {"dynamic_features": ()} if is_whole else {}
    if is_whole and partition.node_sets:
        changes["node_sets"] = ()
    for part in _parts(text):
        if (named := context.config.node_sets.get(name := part.lstrip("".join(SIGNS)))) is None:
            continue
        features = [each for each in features if each != named.feature]
        if part.startswith("-"):
            names.discard(name)
        else:
            names.add(name)
            features += filter(None, [named.feature])
        in_order = tuple(each for each in context.config.node_sets if each in names)
        changes = {"node_sets": in_order, "dynamic_features": tuple(features)}
    return changes


def _with_commas(text: str | None) -> str:
    """Blanks and line ends part names too, as in `NodeName="$(cat broken)"`."""
    return ",".join(filter(None, (word.strip(",") for word in (text or "").split()))) or text or ""


def _parts(text: str | None) -> list[str]:
    try:
        return split(_with_commas(text))
    except BadNodeList:
        return []  # for the core to refuse


def _members(of: NodeSetConfig, context: Context) -> list[str]:
    nodes = context.cluster.nodes
    having = [name for name in context.cluster.node_order if of.feature in nodes[name].features]
    return _parts(of.nodes) + _parts(compress(having))
