"""Conversion of partitions to `PartitionInfo` records, in configured order because sinfo does not sort."""

from collections.abc import Iterable
from itertools import compress
from operator import attrgetter, is_not

from flurm.bridge.info.resources import format_tres_amounts, node_bits, node_list
from flurm.core.policy.tres import partition_tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node, Partition
from protocol.constants import (
    INFINITE16,
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    SHARED_FORCE,
    PartitionFlag,
    PreemptMode,
    ShowFlag,
)
from protocol.messages import JobDefaults, PartitionInfo, PartitionInfoResponse
from protocol.versions import Version

_CONFIGURATION = attrgetter("node_order", "partitions", "settings", "scheduling", "registry.tres", "registry.resources")
_HARDWARE = attrgetter("cpus", "job_cpus", "real_memory_mib", "devices")


class PartitionInfoCache:
    """A thread-safe cache of partition records, which are expensive because they add up the TRES of all nodes."""

    def __init__(self) -> None:
        """Start with no cached records."""
        self._current: tuple[object, object, list[Node], dict[tuple[str, int], PartitionInfo]] = None, None, [], {}

    def for_state(self, cluster: Cluster) -> dict[tuple[str, int], PartitionInfo]:
        """Return the valid records by partition name and protocol version. The caller may add to them."""
        configuration, (old_configuration, old_table, old_nodes, records) = _CONFIGURATION(cluster), self._current
        if cluster.nodes is old_table and configuration == old_configuration:
            return records
        nodes = list(map(cluster.nodes.__getitem__, cluster.node_order))
        changed = compress(zip(old_nodes, nodes, strict=False), map(is_not, old_nodes, nodes))
        if configuration != old_configuration or any(_HARDWARE(old) != _HARDWARE(new) for old, new in changed):
            records = {}
        self._current = configuration, cluster.nodes, nodes, records
        return records


def partitions_response(
    cluster: Cluster,
    order: Iterable[str],
    show_flags: int,
    now_s: int,
    *,
    denied: frozenset[str] = frozenset(),
    version: int = Version.V22_05,
    cache: PartitionInfoCache | None = None,
) -> PartitionInfoResponse:
    """List the partitions in the configured `order`, omitting hidden and `denied` ones without SHOW_ALL."""
    known, records = cache.for_state(cluster) if cache else {}, []
    for partition in in_configured_order(cluster, order):
        if show_flags & ShowFlag.ALL or not (partition.hidden or partition.name in denied):
            if (key := (partition.name, version)) not in known:
                known[key] = partition_info(cluster, partition, version)
            records.append(known[key])
    return PartitionInfoResponse(len(records), now_s, records)


def in_configured_order(cluster: Cluster, order: Iterable[str]) -> list[Partition]:
    """Return the partitions named in `order`, followed by those created later, sorted by name."""
    rank = {name: index for index, name in enumerate(order)}
    return sorted(cluster.partitions.values(), key=lambda p: (rank.get(p.name, len(rank)), p.name))


def partition_info(cluster: Cluster, partition: Partition, version: int = Version.V22_05) -> PartitionInfo:
    """Build the info record of one partition."""
    # After 22.05, ALL is reported as a NodeSet.
    is_all = partition.nodes.upper() == "ALL" and version > Version.V22_05
    nodes = cluster.nodes_in(partition.node_mask)
    cpus = sum(node.cpus for node in nodes)
    default_time = partition.default_time_min
    return PartitionInfo(
        name=partition.name,
        cpu_bind=partition.cpu_bind,
        grace_time=partition.grace_time_s,
        max_time=partition.max_time_min,
        default_time=NO_VAL if default_time is None else default_time,
        max_nodes=partition.max_nodes,
        min_nodes=partition.min_nodes,
        total_nodes=len(nodes),
        total_cpus=cpus,
        def_mem_per_cpu=_wire_memory(partition.default_memory_per_cpu_mib, partition.default_memory_per_node_mib),
        max_mem_per_cpu=_wire_memory(partition.max_memory_per_cpu_mib, partition.max_memory_per_node_mib),
        max_cpus_per_node=partition.max_cpus_per_node,
        max_cpus_per_socket=partition.max_cpus_per_socket,
        flags=_flags(partition, version),
        max_share=_max_share(partition),
        over_time_limit=_over_time_limit(partition.over_time_limit_min),
        preempt_mode=_preempt_mode(partition.preempt_mode),
        priority_job_factor=partition.priority_job_factor,
        priority_tier=partition.priority_tier,
        state_up=int(partition.state),
        resume_timeout=NO_VAL16 if partition.resume_timeout_s is None else min(partition.resume_timeout_s, 0xFFFF),
        suspend_timeout=NO_VAL16 if partition.suspend_timeout_s is None else min(partition.suspend_timeout_s, 0xFFFF),
        suspend_time=NO_VAL if partition.suspend_time_s is None else partition.suspend_time_s,
        allow_accounts=partition.allow_accounts,
        allow_groups=partition.allow_groups,
        allow_alloc_nodes=partition.allow_alloc_nodes,
        allow_qos=partition.allow_qos,
        qos_char=partition.qos,
        alternate=partition.alternate,
        topology_name=partition.topology,
        deny_accounts=partition.deny_accounts,
        deny_qos=partition.deny_qos,
        nodes=node_list(cluster, partition.node_mask),
        nodesets="ALL" if is_all else ",".join(partition.node_sets) or None,
        node_inx=node_bits(cluster, partition.node_mask),
        job_defaults_list=[
            JobDefaults(*pair)
            for pair in enumerate((partition.cpus_per_gpu, partition.memory_per_gpu_mib), 1)
            if pair[1]
        ]
        or None,
        billing_weights_str=partition.billing_weights,
        tres_fmt_str=format_tres_amounts(cluster, partition_tres(cluster, nodes, partition.name)) if nodes else None,
    )


def _wire_memory(per_cpu_mib: int | None, per_node_mib: int | None) -> int:
    """Encode a memory limit as MiB per CPU with MEM_PER_CPU set, else MiB per node, or 0 if unset."""
    return MEM_PER_CPU | per_cpu_mib if per_cpu_mib else per_node_mib or 0


def _flags(partition: Partition, version: int) -> int:
    """Encode a partition's boolean settings as Slurm's PART_FLAG_* mask."""
    flags = 0
    for flag, is_set in (
        (PartitionFlag.DEFAULT, partition.is_default),
        (PartitionFlag.HIDDEN, partition.hidden),
        (PartitionFlag.NO_ROOT, partition.disable_root_jobs),
        (PartitionFlag.ROOT_ONLY, partition.root_only),
        (PartitionFlag.REQ_RESV, partition.requires_reservation),
        (PartitionFlag.LLN, partition.least_loaded),
        (PartitionFlag.EXCLUSIVE_USER, partition.exclusive_user),
        (PartitionFlag.EXCLUSIVE_TOPO, partition.exclusive_topo and version >= Version.V24_05),  # 17th bit
        (PartitionFlag.PDOI, partition.powers_down_on_idle),
    ):
        if is_set:
            flags |= flag
    return int(flags)


def _max_share(partition: Partition) -> int:
    """Encode OverSubscribe as the jobs per resource: 0 for EXCLUSIVE, with SHARED_FORCE set for FORCE."""
    match partition.over_subscribe.upper():
        case "EXCLUSIVE":
            return 0
        case "FORCE":
            return SHARED_FORCE | partition.max_share
        case "YES":
            return partition.max_share
    return 1


def _over_time_limit(minutes: int | None) -> int:
    """Encode OverTimeLimit as minutes, NO_VAL16 if it is not set, or INFINITE16 if it is unlimited."""
    return NO_VAL16 if minutes is None else min(minutes, INFINITE16)


def _preempt_mode(text: str | None) -> int:
    """Encode a comma-separated PreemptMode as a mask, or as NO_VAL16 if it is not set."""
    if not text:
        return NO_VAL16
    mode = 0
    for name in text.upper().split(","):
        mode |= PreemptMode[name.strip()]
    return int(mode)
