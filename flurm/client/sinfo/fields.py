"""Everything that sinfo can show about partitions and groups of nodes: `-o` letters and `-O` words."""

from __future__ import annotations

import pwd
from collections.abc import Callable

from flurm.bridge.states import node_state, node_state_complete, partition_state
from flurm.client.layout import Cut, Field
from flurm.client.preemption import preempt_text
from flurm.client.sinfo.groups import Group
from flurm.client.texts import moment, or_null, span
from protocol.constants import INFINITE, NO_VAL, NO_VAL64, SHARED_FORCE, PartitionFlag
from protocol.messages import NodeInfo, PartitionInfo
from protocol.versions import Version

__all__ = ["LETTERS", "WORDS"]


def _field(header: str, text: Callable[[Group], str], cut: Cut = "all") -> Field:
    return Field(header, lambda group, view: text(group), cut)


def _node(header: str, text: Callable[[NodeInfo], str], absent: str = "(null)") -> Field:
    return _field(header, lambda group: text(group.first) if group.first else absent)


def _part(header: str, text: Callable[[PartitionInfo], str]) -> Field:
    return _field(header, lambda group: text(group.part))


def _number(header: str, value: Callable[[NodeInfo], int]) -> Field:
    def text(group: Group) -> str:
        least, most = group.least_and_most(value)
        return str(least) if least == most else f"{least}+"

    return _field(header, text)


def _range(header: str, value: Callable[[NodeInfo], int], unknown: int, write: Callable[[int], str]) -> Field:
    """What nodes tell of themselves from time to time; some may not have yet."""

    def text(group: Group) -> str:
        ends = ("N/A" if each == unknown else write(each) for each in dict.fromkeys(group.least_and_most(value)))
        return "-".join(ends)

    return _field(header, text)


def _slashes(counts: tuple[int, ...]) -> str:
    return "/".join(str(each) for each in counts)


def _span_of(minutes: int) -> str:
    return "infinite" if minutes == INFINITE else "n/a" if minutes == NO_VAL else span(minutes * 60)


def _size(part: PartitionInfo) -> str:
    least = max(part.min_nodes, 1)
    if part.max_nodes == INFINITE:
        return f"{least}-infinite"
    return str(least) if least == part.max_nodes else f"{least}-{part.max_nodes}"


def _oversubscribe(part: PartitionInfo) -> str:
    share, force = part.max_share & ~SHARED_FORCE, part.max_share & SHARED_FORCE
    if share == 0:
        return "EXCLUSIVE"
    if force:
        return f"FORCE:{share}"
    return "NO" if share == 1 else f"YES:{share}"


def _name(part: PartitionInfo) -> str:
    return (part.name or "") + ("*" if part.flags & PartitionFlag.DEFAULT else "")


def _reason_time(node: NodeInfo) -> str:
    return moment(node.reason_time)


def _reason_user(node: NodeInfo, *, long: bool) -> str:
    if not node.reason_time or node.reason_uid == NO_VAL:
        return "Unknown"
    try:
        name = pwd.getpwuid(node.reason_uid).pw_name
    except KeyError:
        return f"Unk({node.reason_uid})"
    return f"{name}({node.reason_uid})" if long else name


def _sct(group: Group, view: None) -> str:
    return ":".join(each.text(group, view) or "" for each in (_SOCKETS, _CORES, _THREADS))


_SOCKETS = _number("SOCKETS", lambda node: node.sockets)
_CORES = _number("CORES", lambda node: node.cores)
_THREADS = _number("THREADS", lambda node: node.threads)

LETTERS = {
    "a": _part("AVAIL", lambda part: partition_state(part.state_up).lower()),
    "A": _field("NODES(A/I)", lambda group: _slashes(group.node_counts()[:2])),
    "b": _node("ACTIVE_FEATURES", lambda node: or_null(node.features_act)),
    "B": _part(
        "MAX_CPUS_PER_NODE",
        lambda part: "UNLIMITED" if part.max_cpus_per_node == INFINITE else str(part.max_cpus_per_node),
    ),
    "c": _number("CPUS", lambda node: node.cpus),
    "C": _field("CPUS(A/I/O/T)", lambda group: _slashes(group.cpu_counts())),
    "d": _number("TMP_DISK", lambda node: node.tmp_disk),
    "D": _field("NODES", lambda group: str(len(group.nodes))),
    "e": _range("FREE_MEM", lambda node: node.free_mem, NO_VAL64, str),
    "E": _node("REASON", lambda node: node.reason or "none", "none"),
    "f": _node("AVAIL_FEATURES", lambda node: or_null(node.features)),
    "F": _field("NODES(A/I/O/T)", lambda group: _slashes(group.node_counts())),
    "g": _part("GROUPS", lambda part: part.allow_groups or "all"),
    "G": _node("GRES", lambda node: or_null(node.gres)),
    "h": _part("OVERSUBSCRIBE", _oversubscribe),
    "H": _node("TIMESTAMP", _reason_time, "Unknown"),
    "i": _node("RESERVATION", lambda node: node.resv_name or "", "")._replace(since=Version.V23_11),
    "I": _part("PRIO_JOB_FACTOR", lambda part: str(part.priority_job_factor)),
    "l": _part("TIMELIMIT", lambda part: _span_of(part.max_time)),
    "L": _part("DEFAULTTIME", lambda part: _span_of(part.default_time)),
    "m": _number("MEMORY", lambda node: node.real_memory),
    "M": _part("PREEMPT_MODE", lambda part: preempt_text(part.preempt_mode)),
    "n": _field("HOSTNAMES", lambda group: _unique(group, "node_hostname"), "text"),
    "N": _field("NODELIST", lambda group: group.names, "text"),
    "o": _field("NODE_ADDR", lambda group: _unique(group, "node_addr"), "text"),
    "O": _range("CPU_LOAD", lambda node: node.cpu_load, NO_VAL, lambda load: f"{load / 100:.2f}"),
    "p": _part("PRIO_TIER", lambda part: str(part.priority_tier)),
    "P": _part("PARTITION", _name)._replace(mark="*"),
    "r": _part("ROOT", lambda part: "yes" if part.flags & PartitionFlag.ROOT_ONLY else "no"),
    "R": _part("PARTITION", lambda part: part.name or ""),
    "s": _part("JOB_SIZE", _size),
    "S": _part("ALLOCNODES", lambda part: part.allow_alloc_nodes or "all"),
    "t": _node("STATE", lambda node: node_state(node.node_state, compact=True).lower(), "n/a"),
    "T": _node("STATE", lambda node: node_state(node.node_state).lower(), "n/a"),
    "u": _node("USER", lambda node: _reason_user(node, long=False), "Unknown"),
    "U": _node("USER", lambda node: _reason_user(node, long=True), "Unknown"),
    "v": _node("VERSION", lambda node: node.version or "N/A", "N/A"),
    "V": _field("CLUSTER", lambda group: group.cluster or "N/A"),
    "w": _number("WEIGHT", lambda node: node.weight),
    "X": _SOCKETS,
    "Y": _CORES,
    "Z": _THREADS,
    "z": Field("S:C:T", _sct),
}


def _unique(group: Group, attribute: str) -> str:
    seen = list(dict.fromkeys(getattr(node, attribute) or "" for node in group.nodes))
    return ",".join(seen)


_LETTER_OF_WORD = {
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
WORDS = {word: LETTERS[letter] for word, letter in _LETTER_OF_WORD.items()} | {
    "allocmem": _number("ALLOCMEM", lambda node: node.select_nodeinfo.alloc_memory),
    "comment": _node("COMMENT", lambda node: or_null(node.comment)),
    "extra": _node("EXTRA", lambda node: or_null(node.extra)),
    "gresused": _node("GRES_USED", lambda node: or_null(node.gres_used)),
    "port": _node("PORT", lambda node: str(node.port), "0"),
    "statecomplete": _node("STATECOMPLETE", lambda node: node_state_complete(node.node_state).lower(), "n/a"),
}
