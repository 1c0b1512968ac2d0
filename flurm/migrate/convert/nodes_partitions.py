"""Import of node states and of run-time changes to nodes and partitions.

slurm.conf is the baseline. Any other value that slurmctld reports is a run-time change, and is imported if the core can
represent it. Values are compared in their wire form, so that defaults compare by their effective value.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from flurm.bridge.configure import with_system_cores
from flurm.bridge.info.nodes import NEXT_STATES, node_info
from flurm.bridge.info.partitions import partition_info
from flurm.core.nodes.power.states import mark_powered_down
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState, SleepState
from flurm.core.records.gres import parse_node_gres
from flurm.core.records.nodes import CREATED, UNKNOWN_DEFINITION, Node, NodeFacts, Partition, Reboot
from flurm.core.records.record import UNLIMITED
from flurm.migrate.convert.allocations import parse_node_list
from flurm.util.comma_lists import split_commas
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

_BASE = 0xF
_IMPORTED_FLAGS = (
    NodeFlag.DRAIN | NodeFlag.FAIL | NodeFlag.NO_RESPOND | NodeFlag.INVALID_REG | NodeFlag.DYNAMIC_NORM
    | NodeFlag.POWERED_DOWN | NodeFlag.REBOOT_REQUESTED | NodeFlag.REBOOT_ISSUED | NodeFlag.DYNAMIC_FUTURE
)  # fmt: skip
_POWER_FLAGS = (
    NodeFlag.POWERING_UP | NodeFlag.POWERING_DOWN | NodeFlag.POWER_UP | NodeFlag.POWER_DOWN | NodeFlag.POWER_DRAIN
)
"""Imported only if power saving is enabled."""
_DERIVED_FLAGS = (
    NodeStateFlag.COMPLETING
    | NodeStateFlag.PLANNED
    | NodeStateFlag.BLOCKED
    | NodeStateFlag.CLOUD
    | NodeStateFlag.RES
    | NodeStateFlag.MAINT
)
"""Flags that are derived from jobs, scheduling, the configuration or reservations."""
_RELEASE = re.compile(r"(\d+)\.(\d+)")


def convert_node(info: NodeInfo, node: Node, cluster: Cluster) -> Node:
    """Return the configured `node` with slurmctld's state and run-time changes, but without its jobs."""
    base = NodeState(info.node_state & _BASE)
    state = NodeState.IDLE if base in (NodeState.ALLOCATED, NodeState.MIXED) else base
    flags = NodeFlag(info.node_state & _imported_flags(cluster)) | node.flags & NodeFlag.CLOUD
    changed = node.with_(
        state=state,
        flags=flags,
        sleep=SleepState.AWAKE,
        reboot=_convert_reboot(info, cluster.configured_s),
        reason=info.reason or None,
        reason_s=info.reason_time,
        reason_uid=info.reason_uid if info.reason else 0xFFFFFFFE,
        comment=info.comment or None,
        extra=info.extra or None,
        instance_id=info.instance_id or None,
        instance_type=info.instance_type or None,
        topology=info.topology_str or node.topology,
        resume_s=info.resume_after,
        last_busy_s=info.last_busy,
        facts=_registration_info(info),
    )
    if cluster.settings.power is not None:
        changed = _with_power_state(changed, cluster.configured_s)
    return changed.with_(**_run_time_changes(info, changed), **_address_changes(info, changed))


def _imported_flags(cluster: Cluster) -> int:
    """Return the mask of node state flags taken from slurmctld; power transitions need power saving."""
    return int(_IMPORTED_FLAGS if cluster.settings.power is None else _IMPORTED_FLAGS | _POWER_FLAGS)


def _with_power_state(node: Node, now_s: int) -> Node:
    """Return an imported node with the power saving state that its flags imply.

    Power timeouts restart at `now_s`, since slurmctld does not report their start.
    """
    if node.flags & NodeFlag.POWERING_UP:
        return node.with_(flags=node.flags & ~NodeFlag.POWERED_DOWN, sleep=SleepState.WAKING, power_s=now_s)
    if node.flags & NodeFlag.POWERING_DOWN:
        return node.with_(flags=node.flags & ~NodeFlag.POWERED_DOWN, power_s=now_s)
    return mark_powered_down(node) if node.flags & NodeFlag.POWERED_DOWN else node


def _convert_reboot(info: NodeInfo, now_s: int) -> Reboot | None:
    """Return the node's requested or issued reboot, or None."""
    is_issued = bool(info.node_state & NodeFlag.REBOOT_ISSUED)
    if not is_issued and not info.node_state & NodeFlag.REBOOT_REQUESTED:
        return None
    next_state = 0 if info.next_state == NO_VAL else info.next_state
    undrain = int(NodeStateFlag.UNDRAIN)
    return Reboot(
        # Newer versions mark an ASAP reboot with UNDRAIN in the next state, older ones only in the reason.
        asap=bool(next_state & undrain) or (info.reason or "").startswith("Reboot ASAP"),
        next_state=next((name for name, number in NEXT_STATES.items() if number == next_state & ~undrain), None),
        issued_s=info.reason_time or now_s if is_issued else 0,
        is_delivered=is_issued,
    )


def _address_changes(info: NodeInfo, node: Node) -> dict[str, object]:
    """Return the address and host name set by ResumeProgram, an administrator or the node's daemon.

    A CLOUD node without an address in slurm.conf keeps them only until it is powered down.
    """
    reported = {"address": info.node_addr, "hostname": info.node_hostname}
    is_cloud = node.flags & NodeFlag.CLOUD
    changes: dict[str, object] = {
        key: text
        for key, text in reported.items()
        if text and (text != node.name or (getattr(node, key) and not is_cloud))
    }
    if changes and is_cloud and node.address == node.name:
        changes["has_reported_address"] = True
    return changes


def _run_time_changes(info: NodeInfo, node: Node) -> dict[str, object]:
    """Return the node fields whose values in slurmctld differ from those in slurm.conf."""
    expected = node_info(node, None)
    changes: dict[str, object] = {}
    if info.weight != expected.weight:
        changes["weight"] = info.weight
    if info.cpu_bind != expected.cpu_bind:
        changes["cpu_bind"] = info.cpu_bind
    if split_commas(info.features) != split_commas(expected.features):
        changes["features"] = split_commas(info.features)
    if split_commas(info.features_act) != split_commas(info.features):
        changes["active_features"] = split_commas(info.features_act)
    is_invalid = node.flags & NodeFlag.INVALID_REG or (node.reason or "").startswith("gres/")
    if not is_invalid and _gres_counts(info.gres) != _gres_counts(node.gres):
        changes["gres"] = info.gres or None
    return changes


def _gres_counts(gres: str | None) -> Counter[str]:
    """Count GRES by name only, because slurmctld adds the types and sockets that slurmd detected."""
    return sum((Counter({item.name: item.count}) for item in parse_node_gres(gres)), Counter())


def _registration_info(info: NodeInfo) -> NodeFacts | None:
    """Return the data of the node's last registration, or None if it never registered."""
    if not info.version:
        return None
    return NodeFacts(
        version=info.version,
        protocol_version=protocol_version_of(info.version),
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


def protocol_version_of(release: str) -> int:
    """Return the newest known protocol version that is not newer than a Slurm release, or 0."""
    match = _RELEASE.match(release)
    if match is None:
        return 0
    year_month = (int(match[1]), int(match[2]))
    candidates = [version for version, date in _known_versions() if date <= year_month]
    return candidates[-1] if candidates else 0


def _known_versions() -> Iterator[tuple[int, tuple[int, int]]]:
    """Yield each protocol version with the (year, month) of its release."""
    for version in Version:
        year, month = version.name[1:].split("_")
        yield int(version), (int(year), int(month))


def skipped_node_flags(info: NodeInfo, cluster: Cluster) -> list[str]:
    """Return the names of the node's state flags that are not imported."""
    skipped = info.node_state & ~_BASE & ~_imported_flags(cluster) & ~int(_DERIVED_FLAGS)
    return [str(flag.name) for flag in NodeStateFlag if skipped & flag]


def is_dynamic(info: NodeInfo) -> bool:
    """Return whether the node was created or registered dynamically."""
    return bool(info.node_state & (NodeStateFlag.DYNAMIC_NORM | NodeStateFlag.DYNAMIC_FUTURE))


def build_dynamic_node(info: NodeInfo, index: int) -> Node:
    """Build a node that is not in slurm.conf.

    slurmctld does not report whether it was created with scontrol, so that is assumed. The definition with which its
    daemon registered is unknown too.
    """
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
        features=split_commas(info.features),
        gres=info.gres or None,
        flags=NodeFlag.DYNAMIC_NORM | NodeFlag(info.node_state & NodeFlag.CLOUD),
        declared=f"{CREATED} {UNKNOWN_DEFINITION}" if info.version else CREATED,
        system_memory_mib=info.mem_spec_limit,
    )
    by_count = with_system_cores(node, info.core_spec_cnt, None)
    by_list = with_system_cores(node, None, info.cpu_spec_list) if info.cpu_spec_list else by_count
    # For a created node, only the count of specialized cores survives its daemon's definition, which may list them.
    return by_list.with_(declared=UNKNOWN_DEFINITION) if info.version and by_list != by_count else by_list


Converter = Callable[[PartitionInfo], object]


def convert_partition(
    info: PartitionInfo, cluster: Cluster, set_features: Mapping[str, str | None]
) -> tuple[Partition, list[str]]:
    """Return slurmctld's partition and the names of its fields that differ from slurm.conf.

    For a partition that is not in slurm.conf, the list is `["all settings"]`. `set_features` maps the name of each
    NodeSet to its Feature.
    """
    configured = cluster.partitions.get(info.name or "")
    base = configured or Partition(name=info.name or "", nodes=info.nodes or "")
    changes = _changed_partition_fields(info, partition_info(cluster, base), is_new=configured is None)
    features = tuple(filter(None, map(set_features.get, split_commas(info.nodesets))))
    if features and set(features) != set(base.dynamic_features):
        changes["dynamic_features"] = features
    if sets := tuple(item for item in split_commas(info.nodesets) if item in set_features):
        changes["node_sets"] = sets
    elif "nodes" in changes:
        changes["node_sets"] = ()
    if configured is None:
        return base.with_(**changes), ["all settings"]
    different = {name: value for name, value in changes.items() if value != getattr(base, name)}
    return base.with_(**different), sorted(different)


def _changed_partition_fields(info: PartitionInfo, expected: PartitionInfo, *, is_new: bool) -> dict[str, object]:
    """Convert the reported fields that differ from `expected`, or all of them for a new partition."""
    changes: dict[str, object] = {}
    for wire_name, converters in _PARTITION_FIELDS.items():
        baseline, reported = getattr(expected, wire_name), getattr(info, wire_name)
        if wire_name == "nodes":
            baseline, reported = set(parse_node_list(baseline)), set(parse_node_list(reported))  # Ignore the order.
        if is_new or (reported or None) != (baseline or None):
            changes |= {field: convert(info) for field, convert in converters.items()}
    return changes


def _copied(wire_name: str) -> Converter:
    """Return a function that reads the named field of a `PartitionInfo` unchanged."""
    return lambda info: getattr(info, wire_name)


def _text(wire_name: str) -> Converter:
    """Return a function that reads a string field of a `PartitionInfo`, with None for "" and "ALL"."""
    return lambda info: None if getattr(info, wire_name) in (None, "", "ALL") else getattr(info, wire_name)


def _optional(wire_name: str, *unset: int) -> Converter:
    """Return a function that reads a field of a `PartitionInfo`, with None for its `unset` values."""
    return lambda info: None if getattr(info, wire_name) in unset else getattr(info, wire_name)


def _flag(flag: PartitionFlag) -> Converter:
    """Return a function that tests whether a `PartitionInfo` has this flag."""
    return lambda info: bool(info.flags & flag)


def _memory(wire_name: str, *, per_cpu: bool) -> Converter:
    """Return a function that reads a `PartitionInfo` memory field as MiB per CPU or per node.

    The function returns None if the field is unset or has the other unit.
    """

    def convert(info: PartitionInfo) -> object:
        """Return the partition's memory setting in MiB, or None if it is unset or `per_cpu` differs."""
        value = getattr(info, wire_name)
        if value in (0, NO_VAL64) or bool(value & MEM_PER_CPU) is not per_cpu:
            return None
        return value & ~MEM_PER_CPU

    return convert


def _job_default(kind: int) -> Converter:
    """Return a function that reads one JobDefaults value of a `PartitionInfo`, or 0 if it is not set.

    `kind` is 1 for DefCpuPerGPU and 2 for DefMemPerGPU.
    """
    return lambda info: next((item.value for item in info.job_defaults_list or () if item.type == kind), 0)


def _over_subscribe(info: PartitionInfo) -> str:
    """Decode a partition's `max_share` as its OverSubscribe mode: FORCE, EXCLUSIVE, NO or YES."""
    if info.max_share & SHARED_FORCE:
        return "FORCE"
    return "EXCLUSIVE" if info.max_share == 0 else "NO" if info.max_share == 1 else "YES"


def _preempt_mode(info: PartitionInfo) -> str | None:
    """Decode a partition's PreemptMode mask as comma-separated names, or None if it is not set."""
    if info.preempt_mode == NO_VAL16:
        return None
    names = [str(mode.name) for mode in PreemptMode if mode and info.preempt_mode & mode]
    return ",".join(names) or "OFF"


_OVER_TIME = {NO_VAL16: None, INFINITE16: UNLIMITED}

_PARTITION_FIELDS: dict[str, dict[str, Converter]] = {
    "state_up": {"state": lambda info: PartitionState(info.state_up)},
    "nodes": {"nodes": lambda info: "ALL" if info.nodesets == "ALL" else info.nodes or ""},
    "max_time": {"max_time_min": _copied("max_time")},
    "default_time": {"default_time_min": _optional("default_time", NO_VAL)},
    "max_nodes": {"max_nodes": _copied("max_nodes")},
    "min_nodes": {"min_nodes": _copied("min_nodes")},
    "cpu_bind": {"cpu_bind": _copied("cpu_bind")},
    "grace_time": {"grace_time_s": _copied("grace_time")},
    "max_cpus_per_node": {"max_cpus_per_node": _copied("max_cpus_per_node")},
    "max_cpus_per_socket": {"max_cpus_per_socket": lambda info: info.max_cpus_per_socket or UNLIMITED},
    "priority_job_factor": {"priority_job_factor": _copied("priority_job_factor")},
    "priority_tier": {"priority_tier": _copied("priority_tier")},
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
        "exclusive_topo": _flag(PartitionFlag.EXCLUSIVE_TOPO),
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
    "topology_name": {"topology": _text("topology_name")},
    "billing_weights_str": {"billing_weights": _text("billing_weights_str")},
}
"""For each wire field, the `Partition` fields that it determines and their converters."""
