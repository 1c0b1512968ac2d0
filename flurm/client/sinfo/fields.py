"""sinfo's output fields, by `-o` letter and by `-O` name."""

import pwd
from collections.abc import Callable

from flurm.client.format_strings import FormatField, Truncation
from flurm.client.formatting import format_duration, format_oversubscribe, format_time, or_null
from flurm.client.preempt_mode import format_preempt_mode
from flurm.client.sinfo.groups import NodeGroup
from flurm.slurm.state_names import format_node_state, format_node_state_complete, format_partition_state
from protocol.constants import INFINITE, NO_VAL, NO_VAL64, PartitionFlag
from protocol.messages.nodes import NodeInfo
from protocol.messages.partitions import PartitionInfo
from protocol.versions import Version


def _group_field(header: str, text: Callable[[NodeGroup], str], truncation: Truncation = "all") -> FormatField:
    """Define an sinfo field whose text is computed from an output line's partition and nodes."""
    return FormatField(header, lambda group, view: text(group), truncation)


def _node_field(header: str, text: Callable[[NodeInfo], str], default: str = "(null)") -> FormatField:
    """Define an sinfo field that shows a value of the line's first node, or `default` without one."""
    return _group_field(header, lambda group: text(group.first) if group.first else default)


def _partition_field(header: str, text: Callable[[PartitionInfo], str]) -> FormatField:
    """Define an sinfo field that shows a value of the output line's partition."""
    return _group_field(header, lambda group: text(group.partition))


def _minimum_field(header: str, value: Callable[[NodeInfo], int]) -> FormatField:
    """Define an sinfo field that shows the minimum over a line's nodes, with `+` if they differ."""

    def format_minimum(group: NodeGroup) -> str:
        """Format the lowest value among the nodes, followed by `+` if some have a higher one."""
        low, high = group.value_range(value)
        return str(low) if low == high else f"{low}+"

    return _group_field(header, format_minimum)


def _range_field(header: str, value: Callable[[NodeInfo], int], unknown: int, fmt: Callable[[int], str]) -> FormatField:
    """Define an sinfo field that shows the range of a reported value over a line's nodes.

    `unknown` is the value of a node that has not reported it, and is shown as `N/A`.
    """

    def format_range(group: NodeGroup) -> str:
        """Format the nodes' values as `low-high`, or as a single value if they agree."""
        ends = ("N/A" if bound == unknown else fmt(bound) for bound in dict.fromkeys(group.value_range(value)))
        return "-".join(ends)

    return _group_field(header, format_range)


def _join_with_slashes(counts: tuple[int, ...]) -> str:
    return "/".join(str(count) for count in counts)


def _format_minutes(minutes: int) -> str:
    """Format a partition's time limit for sinfo: a duration, `infinite`, or `n/a` if it is unset."""
    return "infinite" if minutes == INFINITE else "n/a" if minutes == NO_VAL else format_duration(minutes * 60)


def _format_job_size(part: PartitionInfo) -> str:
    """Format the range of node counts that a partition allows per job, such as `1-infinite`."""
    low = max(part.min_nodes, 1)
    if part.max_nodes == INFINITE:
        return f"{low}-infinite"
    return str(low) if low == part.max_nodes else f"{low}-{part.max_nodes}"


def _format_partition_name(part: PartitionInfo) -> str:
    """Return a partition's name, followed by `*` if it is the default partition."""
    return (part.name or "") + ("*" if part.flags & PartitionFlag.DEFAULT else "")


def _format_reason_time(node: NodeInfo) -> str:
    """Format the time at which a node's Reason was set, or `Unknown`."""
    return format_time(node.reason_time)


def _format_reason_user(node: NodeInfo, *, long: bool) -> str:
    """Format the user who set a node's Reason, as `name(uid)` if `long`, or `Unknown` if unset."""
    if not node.reason_time or node.reason_uid == NO_VAL:
        return "Unknown"
    try:
        name = pwd.getpwuid(node.reason_uid).pw_name
    except KeyError:
        return f"Unk({node.reason_uid})"
    return f"{name}({node.reason_uid})" if long else name


def _format_sct(group: NodeGroup, view: None) -> str:
    """Format sockets:cores:threads."""
    return ":".join(field.text(group, view) or "" for field in (_SOCKETS, _CORES, _THREADS))


_SOCKETS = _minimum_field("SOCKETS", lambda node: node.sockets)
_CORES = _minimum_field("CORES", lambda node: node.cores)
_THREADS = _minimum_field("THREADS", lambda node: node.threads)

FIELDS_BY_LETTER = {
    "a": _partition_field("AVAIL", lambda part: format_partition_state(part.state_up).lower()),
    "A": _group_field("NODES(A/I)", lambda group: _join_with_slashes(group.node_counts()[:2])),
    "b": _node_field("ACTIVE_FEATURES", lambda node: or_null(node.features_act)),
    "B": _partition_field(
        "MAX_CPUS_PER_NODE",
        lambda part: "UNLIMITED" if part.max_cpus_per_node == INFINITE else str(part.max_cpus_per_node),
    ),
    "c": _minimum_field("CPUS", lambda node: node.cpus),
    "C": _group_field("CPUS(A/I/O/T)", lambda group: _join_with_slashes(group.cpu_counts())),
    "d": _minimum_field("TMP_DISK", lambda node: node.tmp_disk),
    "D": _group_field("NODES", lambda group: str(len(group.nodes))),
    "e": _range_field("FREE_MEM", lambda node: node.free_mem, NO_VAL64, str),
    "E": _node_field("REASON", lambda node: node.reason or "none", "none"),
    "f": _node_field("AVAIL_FEATURES", lambda node: or_null(node.features)),
    "F": _group_field("NODES(A/I/O/T)", lambda group: _join_with_slashes(group.node_counts())),
    "g": _partition_field("GROUPS", lambda part: part.allow_groups or "all"),
    "G": _node_field("GRES", lambda node: or_null(node.gres)),
    "h": _partition_field("OVERSUBSCRIBE", lambda part: format_oversubscribe(part.max_share)),
    "H": _node_field("TIMESTAMP", _format_reason_time, "Unknown"),
    "i": _node_field("RESERVATION", lambda node: node.resv_name or "", "")._replace(min_version=Version.V23_11),
    "I": _partition_field("PRIO_JOB_FACTOR", lambda part: str(part.priority_job_factor)),
    "l": _partition_field("TIMELIMIT", lambda part: _format_minutes(part.max_time)),
    "L": _partition_field("DEFAULTTIME", lambda part: _format_minutes(part.default_time)),
    "m": _minimum_field("MEMORY", lambda node: node.real_memory),
    "M": _partition_field("PREEMPT_MODE", lambda part: format_preempt_mode(part.preempt_mode)),
    "n": _group_field("HOSTNAMES", lambda group: _join_unique_values(group, "node_hostname"), "text"),
    "N": _group_field("NODELIST", lambda group: group.names, "text"),
    "o": _group_field("NODE_ADDR", lambda group: _join_unique_values(group, "node_addr"), "text"),
    "O": _range_field("CPU_LOAD", lambda node: node.cpu_load, NO_VAL, lambda load: f"{load / 100:.2f}"),
    "p": _partition_field("PRIO_TIER", lambda part: str(part.priority_tier)),
    "P": _partition_field("PARTITION", _format_partition_name)._replace(trailing_mark="*"),
    "r": _partition_field("ROOT", lambda part: "yes" if part.flags & PartitionFlag.ROOT_ONLY else "no"),
    "R": _partition_field("PARTITION", lambda part: part.name or ""),
    "s": _partition_field("JOB_SIZE", _format_job_size),
    "S": _partition_field("ALLOCNODES", lambda part: part.allow_alloc_nodes or "all"),
    "t": _node_field("STATE", lambda node: format_node_state(node.node_state, compact=True).lower(), "n/a"),
    "T": _node_field("STATE", lambda node: format_node_state(node.node_state).lower(), "n/a"),
    "u": _node_field("USER", lambda node: _format_reason_user(node, long=False), "Unknown"),
    "U": _node_field("USER", lambda node: _format_reason_user(node, long=True), "Unknown"),
    "v": _node_field("VERSION", lambda node: node.version or "N/A", "N/A"),
    "V": _group_field("CLUSTER", lambda group: group.cluster or "N/A"),
    "w": _minimum_field("WEIGHT", lambda node: node.weight),
    "X": _SOCKETS,
    "Y": _CORES,
    "Z": _THREADS,
    "z": FormatField("S:C:T", _format_sct),
}


def _join_unique_values(group: NodeGroup, attribute: str) -> str:
    """Join the distinct values of a NodeInfo attribute over an sinfo line's nodes with commas."""
    seen = list(dict.fromkeys(getattr(node, attribute) or "" for node in group.nodes))
    return ",".join(seen)


_LETTER_BY_NAME = {
    "allocnodes": "S",
    "available": "a",
    "cluster": "V",
    "cores": "Y",
    "cpus": "c",
    "cpusload": "O",
    "cpusstate": "C",
    "defaulttime": "L",
    "disk": "d",
    "features": "f",
    "features_act": "b",
    "freemem": "e",
    "gres": "G",
    "groups": "g",
    "maxcpuspernode": "B",
    "memory": "m",
    "nodeaddr": "o",
    "nodeai": "A",
    "nodeaiot": "F",
    "nodehost": "n",
    "nodelist": "N",
    "nodes": "D",
    "oversubscribe": "h",
    "partition": "P",
    "partitionname": "R",
    "preemptmode": "M",
    "priorityjobfactor": "I",
    "prioritytier": "p",
    "reason": "E",
    "reservation": "i",
    "root": "r",
    "share": "h",
    "size": "s",
    "socketcorethread": "z",
    "sockets": "X",
    "statecompact": "t",
    "statelong": "T",
    "threads": "Z",
    "time": "l",
    "timestamp": "H",
    "user": "u",
    "userlong": "U",
    "version": "v",
    "weight": "w",
}
FIELDS_BY_NAME = {word: FIELDS_BY_LETTER[letter] for word, letter in _LETTER_BY_NAME.items()} | {
    "allocmem": _minimum_field("ALLOCMEM", lambda node: node.select_nodeinfo.alloc_memory),
    "comment": _node_field("COMMENT", lambda node: or_null(node.comment)),
    "extra": _node_field("EXTRA", lambda node: or_null(node.extra)),
    "gresused": _node_field("GRES_USED", lambda node: or_null(node.gres_used)),
    "port": _node_field("PORT", lambda node: str(node.port), "0"),
    "statecomplete": _node_field(
        "STATECOMPLETE", lambda node: format_node_state_complete(node.node_state).lower(), "n/a"
    ),
}
