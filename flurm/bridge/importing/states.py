"""Node states, and nodes and partitions as administrators changed them while slurmctld ran.

What slurm.conf says holds; what a slurmctld shows otherwise was changed at run time, and comes along as far as the core
has a place for it. Compared is what clients are shown, so that defaults count as what they amount to.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from flurm.bridge.configure import with_system_cores
from flurm.bridge.importing.holdings import names_of
from flurm.bridge.shown.nodes import NEXT_STATES, node_info
from flurm.bridge.shown.partitions import partition_info
from flurm.core.nodes.power.states import powered_down
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState, Sleep
from flurm.core.records.gres import declared
from flurm.core.records.nodes import CREATED, UNTOLD, Node, NodeFacts, Partition, Reboot
from flurm.core.records.record import UNLIMITED
from protocol.constants import (
    INFINITE16,
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    NO_VAL64,
    SHARED_FORCE,
    NodeStateFlag,
    PartitionFlag,
    PreemptMode,
)
from protocol.messages import NodeInfo, PartitionInfo
from protocol.versions import Version

__all__ = ["changed_partition", "is_dynamic", "joined", "node_of", "uncarried_flags"]

_BASE = 0xF
_CARRIED = (
    NodeFlag.DRAIN | NodeFlag.FAIL | NodeFlag.NO_RESPOND | NodeFlag.INVALID_REG | NodeFlag.DYNAMIC_NORM
    | NodeFlag.POWERED_DOWN | NodeFlag.REBOOT_REQUESTED | NodeFlag.REBOOT_ISSUED | NodeFlag.DYNAMIC_FUTURE
)  # fmt: skip
_OF_POWER = (
    NodeFlag.POWERING_UP | NodeFlag.POWERING_DOWN | NodeFlag.POWER_UP | NodeFlag.POWER_DOWN | NodeFlag.POWER_DRAIN
)
"""Carried where there is power saving to go on with them."""
_PASSING = (
    NodeStateFlag.COMPLETING | NodeStateFlag.PLANNED | NodeStateFlag.CLOUD | NodeStateFlag.RES | NodeStateFlag.MAINT
)
"""Flags that come from elsewhere: jobs, plans, the configuration, reservations."""
_RELEASE = re.compile(r"(\d+)\.(\d+)")


def node_of(info: NodeInfo, node: Node, cluster: Cluster) -> Node:
    """The node as it stands; `node` is what is configured. What runs there is not in it yet."""
    base = NodeState(info.node_state & _BASE)
    state = NodeState.IDLE if base in (NodeState.ALLOCATED, NodeState.MIXED) else base
    flags = NodeFlag(info.node_state & _carried(cluster)) | node.flags & NodeFlag.CLOUD
    changed = node.with_(
        state=state,
        flags=flags,
        sleep=Sleep.AWAKE,
        reboot=_reboot(info, cluster.configured_s),
        reason=info.reason or None,
        reason_s=info.reason_time,
        reason_uid=info.reason_uid if info.reason else 0xFFFFFFFE,
        comment=info.comment or None,
        extra=info.extra or None,
        instance_id=info.instance_id or None,
        instance_type=info.instance_type or None,
        resume_s=info.resume_after,
        last_busy_s=info.last_busy,
        facts=_facts(info),
    )
    if cluster.settings.power is not None:
        changed = _with_power(changed, cluster.configured_s)
    return changed.with_(**_run_time_changes(info, changed), **_place(info, changed))


def _carried(cluster: Cluster) -> int:
    return int(_CARRIED if cluster.settings.power is None else _CARRIED | _OF_POWER)


def _with_power(node: Node, now_s: int) -> Node:
    """Since when it powers up or down is not told: it has all its time again."""
    if node.flags & NodeFlag.POWERING_UP:
        return node.with_(flags=node.flags & ~NodeFlag.POWERED_DOWN, sleep=Sleep.WAKING, power_s=now_s)
    if node.flags & NodeFlag.POWERING_DOWN:
        return node.with_(flags=node.flags & ~NodeFlag.POWERED_DOWN, power_s=now_s)
    return powered_down(node) if node.flags & NodeFlag.POWERED_DOWN else node


def _reboot(info: NodeInfo, now_s: int) -> Reboot | None:
    """That a node was drained for it, newer releases tell by UNDRAIN in its next state, older ones by its reason."""
    is_issued = bool(info.node_state & NodeFlag.REBOOT_ISSUED)
    if not is_issued and not info.node_state & NodeFlag.REBOOT_REQUESTED:
        return None
    then = 0 if info.next_state == NO_VAL else info.next_state
    undrain = int(NodeStateFlag.UNDRAIN)
    return Reboot(
        asap=bool(then & undrain) or (info.reason or "").startswith("Reboot ASAP"),
        next_state=next((word for word, number in NEXT_STATES.items() if number == then & ~undrain), None),
        issued_s=info.reason_time or now_s if is_issued else 0,
        told=is_issued,
    )


def _place(info: NodeInfo, node: Node) -> dict[str, object]:
    """Where ResumeProgram, an administrator or its daemon has said that the node is. A CLOUD node of which slurm.conf
    does not say it is there only until it is powered down."""
    told = {"address": info.node_addr, "hostname": info.node_hostname}
    is_cloud = node.flags & NodeFlag.CLOUD
    place: dict[str, object] = {
        key: text for key, text in told.items() if text and (text != node.name or (getattr(node, key) and not is_cloud))
    }
    if place and is_cloud and node.address == node.name:
        place["has_told_address"] = True
    return place


def _run_time_changes(info: NodeInfo, node: Node) -> dict[str, object]:
    shown = node_info(node, None)
    changes: dict[str, object] = {}
    if info.weight != shown.weight:
        changes["weight"] = info.weight
    if info.cpu_bind != shown.cpu_bind:
        changes["cpu_bind"] = info.cpu_bind
    if _words(info.features) != _words(shown.features):
        changes["features"] = _words(info.features)
    if _words(info.features_act) != _words(info.features):
        changes["active_features"] = _words(info.features_act)
    is_at_fault = node.flags & NodeFlag.INVALID_REG or (node.reason or "").startswith("gres/")
    if not is_at_fault and _amounts(info.gres) != _amounts(node.gres):
        changes["gres"] = info.gres or None
    return changes


def _amounts(gres: str | None) -> Counter[str]:
    """By name alone: slurmctld adds the types and sockets that a node's daemon has found."""
    return sum((Counter({each.name: each.count}) for each in declared(gres)), Counter())


def _words(text: str | None) -> tuple[str, ...]:
    return tuple(word for word in (text or "").split(",") if word)


def _facts(info: NodeInfo) -> NodeFacts | None:
    """What the node's daemon said of itself when it last registered; None where it never did."""
    if not info.version:
        return None
    return NodeFacts(
        version=info.version,
        protocol_version=protocol_of(info.version),
        arch=info.arch,
        os=info.os,
        cpus=info.cpus,
        boards=info.boards,
        sockets=info.sockets,
        cores_per_socket=info.cores,
        threads_per_core=info.threads,
        real_memory_mib=info.real_memory,
        tmp_disk_mib=info.tmp_disk,
        boot_s=info.boot_time,
        daemon_start_s=info.slurmd_start_time,
    )


def protocol_of(release: str) -> int:
    """The protocol version of a release, as far as this one knows it; 0 where that cannot be told."""
    found = _RELEASE.match(release)
    if found is None:
        return 0
    named = (int(found[1]), int(found[2]))
    fitting = [version for version, of in _releases() if of <= named]
    return fitting[-1] if fitting else 0


def _releases() -> Iterator[tuple[int, tuple[int, int]]]:
    for version in Version:
        year, month = version.name[1:].split("_")
        yield int(version), (int(year), int(month))


def uncarried_flags(info: NodeInfo, cluster: Cluster) -> list[str]:
    """What goes on with the node that FLURM does not take over."""
    left = info.node_state & ~_BASE & ~_carried(cluster) & ~int(_PASSING)
    return [str(flag.name) for flag in NodeStateFlag if left & flag]


def is_dynamic(info: NodeInfo) -> bool:
    """Whether the node joined, or was created, at run time."""
    return bool(info.node_state & (NodeStateFlag.DYNAMIC_NORM | NodeStateFlag.DYNAMIC_FUTURE))


def joined(info: NodeInfo, index: int) -> Node:
    """A node that slurm.conf does not name. Whether it was created is not told, so it counts as that; nor is the line
    that it has joined with, if it has had a daemon."""
    name = info.name or ""
    node = Node(
        name=name,
        index=index,
        hostname=info.node_hostname or name,
        address=info.node_addr or name,
        port=info.port,
        cpus=info.cpus,
        boards=info.boards,
        sockets=info.sockets,
        cores_per_socket=info.cores,
        threads_per_core=info.threads,
        real_memory_mib=info.real_memory,
        tmp_disk_mib=info.tmp_disk,
        weight=info.weight,
        cpu_bind=info.cpu_bind,
        features=_words(info.features),
        gres=info.gres or None,
        flags=NodeFlag.DYNAMIC_NORM | NodeFlag(info.node_state & NodeFlag.CLOUD),
        declared=f"{CREATED} {UNTOLD}" if info.version else CREATED,
        system_memory_mib=info.mem_spec_limit,
    )
    counted = with_system_cores(node, info.core_spec_cnt, None)
    listed = with_system_cores(node, None, info.cpu_spec_list) if info.cpu_spec_list else counted
    # Of a created node only the number of these cores outlasts its daemon's line, which may have listed them.
    return listed.with_(declared=UNTOLD) if info.version and listed != counted else listed


Convert = Callable[[PartitionInfo], object]


def changed_partition(
    info: PartitionInfo, cluster: Cluster, set_features: Mapping[str, str | None]
) -> tuple[Partition, list[str]]:
    """The partition as it stands, and the names of what is otherwise than slurm.conf has it; all of it where that
    names no such partition."""
    configured = cluster.partitions.get(info.name or "")
    known = configured or Partition(name=info.name or "", nodes=info.nodes or "")
    shown = partition_info(cluster, known)
    changes: dict[str, object] = {}
    for wire_name, converts in _PARTITION_FIELDS.items():
        ours, theirs = getattr(shown, wire_name), getattr(info, wire_name)
        if wire_name == "nodes":
            ours, theirs = set(names_of(ours)), set(names_of(theirs))  # in whatever order
        if configured is None or (theirs or None) != (ours or None):
            changes |= {field: convert(info) for field, convert in converts.items()}
    features = tuple(filter(None, map(set_features.get, _words(info.nodesets))))
    if features and set(features) != set(known.dynamic_features):
        changes["dynamic_features"] = features
    if sets := tuple(each for each in _words(info.nodesets) if each in set_features):
        changes["node_sets"] = sets
    elif "nodes" in changes:
        changes["node_sets"] = ()
    if configured is None:
        return known.with_(**changes), ["all settings"]
    different = {name: value for name, value in changes.items() if value != getattr(known, name)}
    return known.with_(**different), sorted(different)


def _plain(wire_name: str) -> Convert:
    return lambda info: getattr(info, wire_name)


def _text(wire_name: str) -> Convert:
    return lambda info: None if getattr(info, wire_name) in (None, "", "ALL") else getattr(info, wire_name)


def _unless(wire_name: str, *unset: int) -> Convert:
    return lambda info: None if getattr(info, wire_name) in unset else getattr(info, wire_name)


def _flag(flag: PartitionFlag) -> Convert:
    return lambda info: bool(info.flags & flag)


def _memory(wire_name: str, *, per_cpu: bool) -> Convert:
    def convert(info: PartitionInfo) -> object:
        value = getattr(info, wire_name)
        if value in (0, NO_VAL64) or bool(value & MEM_PER_CPU) is not per_cpu:
            return None
        return value & ~MEM_PER_CPU

    return convert


def _job_default(kind: int) -> Convert:
    return lambda info: next((each.value for each in info.job_defaults_list or () if each.type == kind), 0)


def _over_subscribe(info: PartitionInfo) -> str:
    if info.max_share & SHARED_FORCE:
        return "FORCE"
    return "EXCLUSIVE" if info.max_share == 0 else "NO" if info.max_share == 1 else "YES"


def _preempt_mode(info: PartitionInfo) -> str | None:
    if info.preempt_mode == NO_VAL16:
        return None
    words = [str(mode.name) for mode in PreemptMode if mode and info.preempt_mode & mode]
    return ",".join(words) or "OFF"


_OVER_TIME = {NO_VAL16: None, INFINITE16: UNLIMITED}

_PARTITION_FIELDS: dict[str, dict[str, Convert]] = {
    "state_up": {"state": lambda info: PartitionState(info.state_up)},
    "nodes": {"nodes": lambda info: "ALL" if info.nodesets == "ALL" else info.nodes or ""},
    "max_time": {"max_time_min": _plain("max_time")},
    "default_time": {"default_time_min": _unless("default_time", NO_VAL)},
    "max_nodes": {"max_nodes": _plain("max_nodes")},
    "min_nodes": {"min_nodes": _plain("min_nodes")},
    "cpu_bind": {"cpu_bind": _plain("cpu_bind")},
    "grace_time": {"grace_time_s": _plain("grace_time")},
    "max_cpus_per_node": {"max_cpus_per_node": _plain("max_cpus_per_node")},
    "max_cpus_per_socket": {"max_cpus_per_socket": lambda info: info.max_cpus_per_socket or UNLIMITED},
    "priority_job_factor": {"priority_job_factor": _plain("priority_job_factor")},
    "priority_tier": {"priority_tier": _plain("priority_tier")},
    "over_time_limit": {"over_time_limit_min": lambda info: _OVER_TIME.get(info.over_time_limit, info.over_time_limit)},
    "preempt_mode": {"preempt_mode": _preempt_mode},
    "max_share": {"over_subscribe": _over_subscribe, "max_share": lambda info: max(info.max_share & ~SHARED_FORCE, 1)},
    "def_mem_per_cpu": {
        "default_memory_per_cpu_mib": _memory("def_mem_per_cpu", per_cpu=True),
        "default_memory_per_node_mib": _memory("def_mem_per_cpu", per_cpu=False),
    },
    "max_mem_per_cpu": {
        "max_memory_per_cpu_mib": _memory("max_mem_per_cpu", per_cpu=True),
        "max_memory_per_node_mib": _memory("max_mem_per_cpu", per_cpu=False),
    },
    "flags": {
        "is_default": _flag(PartitionFlag.DEFAULT),
        "hidden": _flag(PartitionFlag.HIDDEN),
        "disable_root_jobs": _flag(PartitionFlag.NO_ROOT),
        "root_only": _flag(PartitionFlag.ROOT_ONLY),
        "requires_reservation": _flag(PartitionFlag.REQ_RESV),
        "least_loaded": _flag(PartitionFlag.LLN),
        "exclusive_user": _flag(PartitionFlag.EXCLUSIVE_USER),
        "powers_down_on_idle": _flag(PartitionFlag.PDOI),
    },
    "job_defaults_list": {"cpus_per_gpu": _job_default(1), "memory_per_gpu_mib": _job_default(2)},
    "allow_accounts": {"allow_accounts": _text("allow_accounts")},
    "allow_groups": {"allow_groups": _text("allow_groups")},
    "allow_alloc_nodes": {"allow_alloc_nodes": _text("allow_alloc_nodes")},
    "allow_qos": {"allow_qos": _text("allow_qos")},
    "deny_accounts": {"deny_accounts": _text("deny_accounts")},
    "deny_qos": {"deny_qos": _text("deny_qos")},
    "qos_char": {"qos": _text("qos_char")},
    "alternate": {"alternate": _text("alternate")},
    "billing_weights_str": {"billing_weights": _text("billing_weights_str")},
}
"""By what of a partition's record tells it: the fields of the core's record, and how each is read."""
