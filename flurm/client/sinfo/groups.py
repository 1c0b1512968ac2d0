"""How sinfo puts nodes together: those of a partition that look alike in what is shown make one line."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from flurm.bridge.states import partition_state
from protocol.constants import NodeState, NodeStateFlag, PartitionFlag
from protocol.hostlist import expand, fold_sorted
from protocol.messages import NodeInfo, PartitionInfo

__all__ = ["Group", "group_nodes", "sort_groups"]

_F = NodeStateFlag


class Group(msgspec.Struct):
    """Nodes on one line, with the partition they are shown for; a partition may have a line without nodes."""

    part: PartitionInfo
    part_index: int
    nodes: list[NodeInfo] = []
    cluster: str | None = None

    @property
    def first(self) -> NodeInfo | None:
        """The node whose features, reason and addresses stand for all."""
        return self.nodes[0] if self.nodes else None

    @property
    def names(self) -> str:
        """The nodes as a host list."""
        return fold_sorted(node.name or "" for node in self.nodes)

    def least_and_most(self, value: Callable[[NodeInfo], int]) -> tuple[int, int]:
        """The range of a number over the nodes."""
        values = [value(node) for node in self.nodes] or [0]
        return min(values), max(values)

    def node_counts(self) -> tuple[int, int, int, int]:
        """Nodes allocated, idle, in another state, and in all."""
        kinds = [_kind(node) for node in self.nodes]
        return kinds.count("A"), kinds.count("I"), kinds.count("O"), len(kinds)

    def cpu_counts(self) -> tuple[int, int, int, int]:
        """CPUs allocated, idle, in another state, and in all."""
        counts = [node_cpus(node) for node in self.nodes]
        columns = [sum(each) for each in zip(*counts, strict=True)] or [0, 0, 0, 0]
        return columns[0], columns[1], columns[2], columns[3]


def node_cpus(node: NodeInfo) -> tuple[int, int, int, int]:
    """A node's CPUs allocated, idle, otherwise unusable, and in all."""
    total, used = node.cpus_efctv or node.cpus, node.select_nodeinfo.alloc_cpus
    drained = node.node_state & _F.DRAIN or node.node_state & 0xF == NodeState.DOWN
    free = total - used
    return used, 0 if drained else free, free if drained else 0, total


def _kind(node: NodeInfo) -> str:
    state, base = node.node_state, node.node_state & 0xF
    if base in (NodeState.ALLOCATED, NodeState.MIXED) or state & _F.COMPLETING:
        return "A"
    if state & _F.DRAIN or base == NodeState.DOWN:
        return "O"
    return "I"


Alike = Callable[[NodeInfo], object]


def group_nodes(
    parts: Sequence[PartitionInfo],
    nodes: Iterable[NodeInfo],
    shown: Callable[[NodeInfo], bool],
    alike: Alike,
    part_alike: Callable[[PartitionInfo], object],
) -> list[Group]:
    """The lines in the partitions' order; a partition that none of the nodes is shown for has an empty one.

    Partitions that agree in what is shown of them share their lines, and a node counts once on a line.
    """
    by_name = {node.name: node for node in nodes}
    found: dict[object, Group] = {}
    counted: set[tuple[object, str]] = set()
    for index, part in enumerate(parts):
        here, kind = 0, part_alike(part)
        for name in expand(part.nodes) if part.nodes else []:
            node = by_name.get(name)
            if node is None or not shown(node):
                continue
            here += 1
            group = found.setdefault((kind, alike(node)), Group(part, index, []))
            if (kind, name) not in counted:
                counted.add((kind, name))
                group.nodes.append(node)
        if not here:
            found.setdefault((kind, None), Group(part, index, []))
    return [group for key, group in found.items() if group.nodes or not _has_nodes(found, key)]


def _has_nodes(found: dict[object, Group], key: object) -> bool:
    """Whether another line stands for the same partitions and has nodes."""
    return any(each[0] == key[0] and group.nodes for each, group in found.items())  # type: ignore[index]


def _of_first(value: Callable[[NodeInfo], Any]) -> Callable[[Group], Any]:
    """A line without nodes stands before those with some."""
    return lambda group: (1, value(group.first)) if group.first else (0,)


def _natural(name: str | None) -> tuple[str, int]:
    prefix = (name or "").rstrip("0123456789")
    return prefix, int((name or "")[len(prefix) :] or 0)


_ORDERS: dict[str, Callable[[Group], Any]] = {
    "a": lambda group: partition_state(group.part.state_up),
    "A": lambda group: group.node_counts()[0],
    "b": lambda group: (group.first and group.first.features_act) or "",
    "c": _of_first(lambda node: node.cpus),
    "d": _of_first(lambda node: node.tmp_disk),
    "D": lambda group: len(group.nodes),
    "e": _of_first(lambda node: node.free_mem),
    "E": _of_first(lambda node: node.reason or ""),
    "f": lambda group: (group.first and group.first.features) or "",
    "F": lambda group: group.node_counts()[0],
    "g": lambda group: group.part.allow_groups or "",
    "h": lambda group: group.part.max_share,
    "H": _of_first(lambda node: node.reason_time),
    "l": lambda group: group.part.max_time,
    "m": _of_first(lambda node: node.real_memory),
    "n": _of_first(lambda node: _natural(node.node_hostname)),
    "N": lambda group: (0, *_natural(expand(group.names)[0])) if group.nodes else (1,),
    "o": _of_first(lambda node: _natural(node.node_addr)),
    "O": _of_first(lambda node: node.cpu_load),
    "p": lambda group: group.part.priority_tier,
    "P": lambda group: group.part.name or "",
    "#P": lambda group: group.part_index,
    "r": lambda group: group.part.flags & PartitionFlag.ROOT_ONLY,
    "R": lambda group: group.part.name or "",
    "s": lambda group: group.part.max_nodes,
    "t": _of_first(lambda node: node.node_state),
    "T": _of_first(lambda node: node.node_state),
    "u": _of_first(lambda node: node.reason_uid),
    "U": _of_first(lambda node: node.reason_uid),
    "V": lambda group: group.cluster or "",
    "w": _of_first(lambda node: node.weight),
    "X": _of_first(lambda node: node.sockets),
    "Y": _of_first(lambda node: node.cores),
    "z": _of_first(lambda node: (node.sockets, node.cores, node.threads)),
    "Z": _of_first(lambda node: node.threads),
}


def sort_groups(groups: Sequence[Group], order: str) -> list[Group]:
    """The lines by the letters of `-S`, the first counting most; `-` reverses, `#P` is the configured order. Letters
    that nothing is sorted by count for nothing."""
    result = list(groups)
    for sign, letter in reversed(re.findall(r"([+-]?)(#P|[^-+,#\s])", order)):
        if (key := _ORDERS.get(letter)) is not None:
            result.sort(key=key, reverse=sign == "-" and letter != "#P")
    return result
