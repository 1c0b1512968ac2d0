"""Grouping and sorting of sinfo's lines. A partition's nodes share a line if they display alike."""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from flurm.slurm.state_names import format_partition_state
from protocol.constants import NodeState, NodeStateFlag, PartitionFlag
from protocol.hostlist import expand, fold_sorted
from protocol.messages.nodes import NodeInfo
from protocol.messages.partitions import PartitionInfo

_F = NodeStateFlag


class NodeGroup(msgspec.Struct):
    """The partition and nodes of one line of sinfo's output. The node list may be empty."""

    partition: PartitionInfo
    partition_index: int
    nodes: list[NodeInfo] = []
    cluster: str | None = None

    @property
    def first(self) -> NodeInfo | None:
        """The node whose features, reason and addresses represent the group, or None."""
        return self.nodes[0] if self.nodes else None

    @property
    def names(self) -> str:
        """The node names as a hostlist expression."""
        return fold_sorted(node.name or "" for node in self.nodes)

    def value_range(self, value: Callable[[NodeInfo], int]) -> tuple[int, int]:
        """Return the (minimum, maximum) of a value over the group's nodes."""
        values = [value(node) for node in self.nodes] or [0]
        return min(values), max(values)

    def node_counts(self) -> tuple[int, int, int, int]:
        """Return the (allocated, idle, other, total) node counts."""
        kinds = [_usage_category(node) for node in self.nodes]
        return kinds.count("A"), kinds.count("I"), kinds.count("O"), len(kinds)

    def cpu_counts(self) -> tuple[int, int, int, int]:
        """Return the (allocated, idle, other, total) CPU counts."""
        counts = [node_cpus(node) for node in self.nodes]
        columns = [sum(column) for column in zip(*counts, strict=True)] or [0, 0, 0, 0]
        return columns[0], columns[1], columns[2], columns[3]


def node_cpus(node: NodeInfo) -> tuple[int, int, int, int]:
    """Return a node's (allocated, idle, other, total) CPU counts."""
    total, used = node.cpus_efctv or node.cpus, node.select_nodeinfo.alloc_cpus
    drained = node.node_state & _F.DRAIN or node.node_state & 0xF == NodeState.DOWN
    free = total - used
    return used, 0 if drained else free, free if drained else 0, total


def _usage_category(node: NodeInfo) -> str:
    """Return "A" (allocated), "I" (idle) or "O" (other) for a node."""
    state, base = node.node_state, node.node_state & 0xF
    if base in (NodeState.ALLOCATED, NodeState.MIXED) or state & _F.COMPLETING:
        return "A"
    if state & _F.DRAIN or base == NodeState.DOWN:
        return "O"
    return "I"


NodeKey = Callable[[NodeInfo], object]


def group_nodes(
    partitions: Sequence[PartitionInfo],
    nodes: Iterable[NodeInfo],
    node_filter: Callable[[NodeInfo], bool],
    node_key: NodeKey,
    partition_key: Callable[[PartitionInfo], object],
) -> list[NodeGroup]:
    """Group nodes with equal `node_key` into sinfo's output lines, in partition order.

    A partition with no matching node gets a line without nodes. Partitions with the same key share their lines, and a
    node is counted once per line.
    """
    by_name = {node.name: node for node in nodes}
    groups: dict[object, NodeGroup] = {}
    counted: set[tuple[object, str]] = set()
    for index, part in enumerate(partitions):
        num_matches, kind = 0, partition_key(part)
        for name in expand(part.nodes) if part.nodes else []:
            node = by_name.get(name)
            if node is None or not node_filter(node):
                continue
            num_matches += 1
            group = groups.setdefault((kind, node_key(node)), NodeGroup(part, index, []))
            if (kind, name) not in counted:
                counted.add((kind, name))
                group.nodes.append(node)
        if not num_matches:
            groups.setdefault((kind, None), NodeGroup(part, index, []))
    return [group for key, group in groups.items() if group.nodes or not _has_nodes(groups, key)]


def _has_nodes(groups: dict[object, NodeGroup], key: object) -> bool:
    """Return whether any sinfo line with the same partition key as `key` has nodes.

    Keys are (partition key, node key) pairs.
    """
    return any(other_key[0] == key[0] and group.nodes for other_key, group in groups.items())  # type: ignore[index]


def _by_first_node(value: Callable[[NodeInfo], Any]) -> Callable[[NodeGroup], Any]:
    """Return a sort key on the first node of an sinfo line that puts lines without nodes first."""
    return lambda group: (1, value(group.first)) if group.first else (0,)


def _natural_sort_key(name: str | None) -> tuple[str, int]:
    """Split a name into its prefix and trailing number, so that `n2` sorts before `n10`."""
    prefix = (name or "").rstrip("0123456789")
    return prefix, int((name or "")[len(prefix) :] or 0)


_SORT_KEYS: dict[str, Callable[[NodeGroup], Any]] = {
    "a": lambda group: format_partition_state(group.partition.state_up),
    "A": lambda group: group.node_counts()[0],
    "b": lambda group: (group.first and group.first.features_act) or "",
    "c": _by_first_node(lambda node: node.cpus),
    "d": _by_first_node(lambda node: node.tmp_disk),
    "D": lambda group: len(group.nodes),
    "e": _by_first_node(lambda node: node.free_mem),
    "E": _by_first_node(lambda node: node.reason or ""),
    "f": lambda group: (group.first and group.first.features) or "",
    "F": lambda group: group.node_counts()[0],
    "g": lambda group: group.partition.allow_groups or "",
    "h": lambda group: group.partition.max_share,
    "H": _by_first_node(lambda node: node.reason_time),
    "l": lambda group: group.partition.max_time,
    "m": _by_first_node(lambda node: node.real_memory),
    "n": _by_first_node(lambda node: _natural_sort_key(node.node_hostname)),
    "N": lambda group: (0, *_natural_sort_key(expand(group.names)[0])) if group.nodes else (1,),
    "o": _by_first_node(lambda node: _natural_sort_key(node.node_addr)),
    "O": _by_first_node(lambda node: node.cpu_load),
    "p": lambda group: group.partition.priority_tier,
    "P": lambda group: group.partition.name or "",
    "#P": lambda group: group.partition_index,
    "r": lambda group: group.partition.flags & PartitionFlag.ROOT_ONLY,
    "R": lambda group: group.partition.name or "",
    "s": lambda group: group.partition.max_nodes,
    "t": _by_first_node(lambda node: node.node_state),
    "T": _by_first_node(lambda node: node.node_state),
    "u": _by_first_node(lambda node: node.reason_uid),
    "U": _by_first_node(lambda node: node.reason_uid),
    "V": lambda group: group.cluster or "",
    "w": _by_first_node(lambda node: node.weight),
    "X": _by_first_node(lambda node: node.sockets),
    "Y": _by_first_node(lambda node: node.cores),
    "z": _by_first_node(lambda node: (node.sockets, node.cores, node.threads)),
    "Z": _by_first_node(lambda node: node.threads),
}


def sort_groups(groups: Sequence[NodeGroup], order: str) -> list[NodeGroup]:
    """Sort sinfo's lines by the letters of `-S`, most significant first, ignoring unknown letters.

    `-` reverses a key, and `#P` is the configured partition order.
    """
    result = list(groups)
    for sign, letter in reversed(re.findall(r"([+-]?)(#P|[^-+,#\s])", order)):
        if (key := _SORT_KEYS.get(letter)) is not None:
            result.sort(key=key, reverse=sign == "-" and letter != "#P")
    return result
