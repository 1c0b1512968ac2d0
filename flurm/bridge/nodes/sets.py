"""Names of NodeSet lines in the node lists of administrators. The core is told the nodes that they stand for now."""

from __future__ import annotations

from flurm.bridge.context import Context
from flurm.config.records import NodeSetConfig
from flurm.core.nodes.partitions import SIGNS
from flurm.core.places.names import BadNodeList, compress, split

__all__ = ["features_named", "without_sets"]


def without_sets(text: str | None, context: Context) -> str:
    """The list with the nodes of each set in its place, and the set's sign, if any, before each of these."""
    sets, text = context.config.node_sets, _with_commas(text)
    parts = [(part[0], part[1:]) if part.startswith(SIGNS) else ("", part) for part in _parts(text)]
    if not any(name in sets for _, name in parts):
        return text
    lists = ((sign, _members(sets[name], context) if name in sets else [name]) for sign, name in parts)
    return ",".join(sign + each for sign, members in lists for each in members)


def features_named(text: str | None, context: Context) -> tuple[str, ...]:
    """Those by which nodes that join later belong to the sets of a list."""
    named = filter(None, map(context.config.node_sets.get, _parts(text)))
    return tuple(each.feature for each in named if each.feature)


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
