"""JSON tables for nodes, node updates and partitions."""

from collections.abc import Iterable
from typing import NamedTuple

from flurm.rest.codecs import (
    CSV,
    EMPTY_OBJECT,
    HOSTS,
    LIMIT16,
    LIMIT32,
    LIMIT64,
    REAL,
    TEXT,
    TEXTS,
    TIMESTAMP,
    U16,
    U32,
    U64,
    USER,
)
from flurm.rest.record_codec import RecordCodec, Row, no_effect, whole_record
from flurm.rest.tables import enums
from flurm.rest.tables.common import MEMORY_PER_CPU, MEMORY_PER_NODE
from protocol import hostlist
from protocol.constants import NODE_STATE_BASE, SHARED_FORCE, NodeState, PartitionFlag
from protocol.messages import NodeInfo, NodeUpdate, PartitionInfo


class NodeWithPartitions(NamedTuple):
    """A node and the names of the partitions that contain it."""

    node: NodeInfo
    partitions: list[str]

    @property
    def allocated_cpus(self) -> int:
        """The node's allocated CPU count, from the field in which its Slurm release stores it."""
        return self.node.alloc_cpus or self.node.select_nodeinfo.alloc_cpus

    @property
    def state(self) -> int:
        """The node's state, with MIXED for a partly allocated node, which older releases leave to clients."""
        is_partly_used = 0 < self.allocated_cpus < self.node.cpus_efctv
        if self.node.node_state & NODE_STATE_BASE == NodeState.ALLOCATED and is_partly_used:
            return self.node.node_state & ~NODE_STATE_BASE | NodeState.MIXED
        return self.node.node_state

    @property
    def idle_cpus(self) -> int:
        """The number of the node's CPUs that are not allocated, regardless of its state."""
        return max(self.node.cpus - self.allocated_cpus, 0)


def attach_partitions(
    nodes: Iterable[NodeInfo | None], partitions: Iterable[PartitionInfo]
) -> list[NodeWithPartitions]:
    """Pair each node that is not hidden with the names of its partitions."""
    by_name = {node.name: NodeWithPartitions(node, []) for node in nodes if node is not None and node.name}
    for partition in partitions:
        for name in by_name.keys() & hostlist.expand(partition.nodes):
            by_name[name].partitions.append(partition.name or "")
    return list(by_name.values())


NODE = RecordCodec(
    "node",
    Row("architecture", TEXT, "node.arch"),
    Row("burstbuffer_network_address", TEXT, "node.bcast_address"),
    Row("boards", U16, "node.boards"),
    Row("boot_time", TIMESTAMP, "node.boot_time"),
    Row("tls_cert_last_renewal", TIMESTAMP, "node.cert_last_renewal", since=43),
    Row("cert_flags", enums.CERTIFICATE, "node.cert_flags", since=43),
    Row("cluster_name", TEXT, lambda entry: None),
    Row("cores", U16, "node.cores"),
    Row("specialized_cores", U16, "node.core_spec_cnt"),
    Row("cpu_binding", U32, "node.cpu_bind"),
    Row("cpu_load", U32, "node.cpu_load"),
    Row("free_mem", LIMIT64, "node.free_mem"),
    Row("cpus", U16, "node.cpus"),
    Row("effective_cpus", U16, "node.cpus_efctv"),
    Row("specialized_cpus", TEXT, "node.cpu_spec_list"),
    Row("energy.average_watts", U32, "node.energy.ave_watts"),
    Row("energy.base_consumed_energy", U64, "node.energy.base_consumed_energy"),
    Row("energy.consumed_energy", U64, "node.energy.consumed_energy"),
    Row("energy.current_watts", LIMIT32, "node.energy.current_watts"),
    Row("energy.previous_consumed_energy", U64, "node.energy.previous_consumed_energy"),
    Row("energy.last_collected", U64, "node.energy.poll_time"),
    Row("external_sensors", EMPTY_OBJECT, whole_record, until=44),
    Row("extra", TEXT, "node.extra"),
    Row("power", EMPTY_OBJECT, whole_record, until=44),
    Row("features", CSV, "node.features"),
    Row("active_features", CSV, "node.features_act"),
    Row("gpu_spec", TEXT, "node.gpu_spec", since=41),
    Row("gres", TEXT, "node.gres"),
    Row("gres_drained", TEXT, "node.gres_drain"),
    Row("gres_used", TEXT, "node.gres_used"),
    Row("instance_id", TEXT, "node.instance_id"),
    Row("instance_type", TEXT, "node.instance_type"),
    Row("last_busy", TIMESTAMP, "node.last_busy"),
    Row("mcs_label", TEXT, "node.mcs_label"),
    Row("specialized_memory", U64, "node.mem_spec_limit"),
    Row("name", TEXT, "node.name"),
    Row("next_state_after_reboot", enums.NODE_STATE, "node.next_state"),
    Row("address", TEXT, "node.node_addr"),
    Row("hostname", TEXT, "node.node_hostname"),
    Row("state", enums.NODE_STATE),
    Row("operating_system", TEXT, "node.os"),
    Row("owner", USER, "node.owner"),
    Row("partitions", TEXTS),
    Row("port", U16, "node.port"),
    Row("real_memory", U64, "node.real_memory"),
    Row("res_cores_per_gpu", U16, "node.res_cores_per_gpu", since=41),
    Row("comment", TEXT, "node.comment"),
    Row("reason", TEXT, "node.reason"),
    Row("reason_changed_at", TIMESTAMP, "node.reason_time"),
    Row("reason_set_by_user", USER, "node.reason_uid"),
    Row("resume_after", TIMESTAMP, "node.resume_after"),
    Row("reservation", TEXT, "node.resv_name"),
    Row("suspend_time", LIMIT32, "node.suspend_time", since=45),
    Row("alloc_memory", U64, lambda entry: entry.node.alloc_memory or entry.node.select_nodeinfo.alloc_memory),
    Row("alloc_cpus", U16, "allocated_cpus"),
    Row("alloc_idle_cpus", U16, "idle_cpus"),
    Row(
        "tres_used", TEXT, lambda entry: entry.node.alloc_tres_fmt_str or entry.node.select_nodeinfo.tres_alloc_fmt_str
    ),
    Row("tres_weighted", REAL, "node.select_nodeinfo.tres_alloc_weighted", until=44),
    Row("slurmd_start_time", TIMESTAMP, "node.slurmd_start_time"),
    Row("sockets", U16, "node.sockets"),
    Row("threads", U16, "node.threads"),
    Row("temporary_disk", U32, "node.tmp_disk"),
    Row("weight", U32, "node.weight"),
    Row("topology", TEXT, "node.topology_str", since=43),
    Row("tres", TEXT, "node.tres_fmt_str"),
    Row("version", TEXT, "node.version"),
)
NODE_UPDATE = RecordCodec(
    "update_node_msg",
    Row("comment", TEXT),
    Row("cpu_bind", U32),
    Row("extra", TEXT),
    Row("features", CSV),
    Row("features_act", CSV),
    Row("gres", TEXT),
    Row("address", HOSTS, "node_addr"),
    Row("hostname", HOSTS, "node_hostname"),
    Row("name", HOSTS, "node_names"),
    Row("state", enums.NODE_STATE, "node_state"),
    Row("reason", TEXT),
    no_effect(Row("reason_uid", USER), "the reason is always attributed to the requesting user"),
    Row("resume_after", LIMIT32),
    Row("topology_str", TEXT, since=43),
    Row("weight", LIMIT32),
    factory=NodeUpdate,
)


def _to_int64(memory: int) -> int:
    """Reinterpret a raw memory limit as a signed C integer. The adjacent JSON keys give its meaning."""
    return memory - (1 << 64) if memory >> 63 else memory


def _format_exclusive(part: PartitionInfo) -> str:
    """Return the partition's exclusive mode: TOPO, USER, NODE or NO."""
    if part.flags & (PartitionFlag.EXCLUSIVE_USER | PartitionFlag.EXCLUSIVE_TOPO):
        return "TOPO" if part.flags & PartitionFlag.EXCLUSIVE_TOPO else "USER"
    return "NO" if part.max_share else "NODE"


def _format_oversubscribe(part: PartitionInfo) -> str:
    """Return the partition's OverSubscribe value: FORCE:n, YES:n or NO, which includes EXCLUSIVE."""
    jobs = part.max_share & ~SHARED_FORCE
    return f"FORCE:{jobs}" if part.max_share & SHARED_FORCE else f"YES:{jobs}" if jobs > 1 else "NO"


def _format_job_defaults(part: PartitionInfo) -> str:
    """Format the partition's job defaults as `DefCpuPerGPU=n,DefMemPerGPU=n`, omitting unset ones."""
    names = {1: "DefCpuPerGPU", 2: "DefMemPerGPU"}
    return ",".join(
        f"{names[entry.type]}={entry.value}" for entry in part.job_defaults_list or () if entry.type in names
    )


PARTITION = RecordCodec(
    "partition_info",
    Row("nodes.allowed_allocation", TEXT, "allow_alloc_nodes"),
    Row("nodes.configured", TEXT, "nodes"),
    Row("nodes.total", U32, "total_nodes"),
    Row("accounts.allowed", TEXT, "allow_accounts"),
    Row("accounts.deny", TEXT, "deny_accounts"),
    Row("groups.allowed", TEXT, "allow_groups"),
    Row("qos.allowed", TEXT, "allow_qos"),
    Row("qos.deny", TEXT, "deny_qos"),
    Row("qos.assigned", TEXT, "qos_char"),
    Row("alternate", TEXT),
    Row("tres.billing_weights", TEXT, "billing_weights_str"),
    Row("tres.configured", TEXT, "tres_fmt_str"),
    Row("cluster", TEXT, lambda part: None),
    Row("select_type", enums.SELECT, "cr_type", since=41),
    Row("cpus.task_binding", U32, "cpu_bind", until=44),
    Row("cpus.task_binding", enums.TASK_BIND, "cpu_bind", since=45),
    Row("cpus.total", U32, "total_cpus"),
    Row("defaults.memory_per_cpu", U64, lambda part: _to_int64(part.def_mem_per_cpu), until=44),
    Row("defaults.memory_per_cpu", U64, lambda part: 0, since=45),
    Row("defaults.partition_memory_per_cpu", MEMORY_PER_CPU, "def_mem_per_cpu"),
    Row("defaults.partition_memory_per_node", MEMORY_PER_NODE, "def_mem_per_cpu"),
    Row("defaults.time", LIMIT32, "default_time"),
    Row("defaults.job", TEXT, _format_job_defaults),
    Row("flags", enums.PARTITION_FLAGS, since=45),
    Row("grace_time", U32),
    Row("maximums.cpus_per_node", LIMIT32, "max_cpus_per_node"),
    Row("maximums.cpus_per_socket", LIMIT32, "max_cpus_per_socket"),
    Row("maximums.memory_per_cpu", U64, lambda part: _to_int64(part.max_mem_per_cpu), until=44),
    Row("maximums.memory_per_cpu", U64, lambda part: 0, since=45),
    Row("maximums.partition_memory_per_cpu", MEMORY_PER_CPU, "max_mem_per_cpu"),
    Row("maximums.partition_memory_per_node", MEMORY_PER_NODE, "max_mem_per_cpu"),
    Row("maximums.nodes", LIMIT32, "max_nodes"),
    Row("maximums.shares", U16, "max_share", until=44),
    Row("maximums.shares", U16, lambda part: 0, since=45),
    Row("maximums.oversubscribe.jobs", U16, lambda part: part.max_share & ~SHARED_FORCE, until=44),
    Row("maximums.oversubscribe.jobs", U16, lambda part: 0, since=45),
    Row("maximums.oversubscribe.flags", enums.OVERSUBSCRIBE_FLAGS, "max_share", until=44),
    Row("maximums.oversubscribe.flags", enums.OVERSUBSCRIBE_FLAGS, lambda part: 0, since=45),
    Row("maximums.time", LIMIT32, "max_time"),
    Row("maximums.over_time_limit", LIMIT16, "over_time_limit"),
    Row("minimums.nodes", U32, "min_nodes"),
    Row("name", TEXT),
    Row("node_sets", TEXT, "nodesets"),
    Row("preempt_mode", enums.PARTITION_PREEMPTION, since=45),
    Row("priority.job_factor", U16, "priority_job_factor"),
    Row("priority.tier", U16, "priority_tier"),
    Row("timeouts.resume", LIMIT16, "resume_timeout"),
    Row("timeouts.suspend", LIMIT16, "suspend_timeout"),
    Row("topology", TEXT, "topology_name", since=43),
    Row("partition.exclusive", TEXT, _format_exclusive, since=45),
    Row("partition.oversubscribe", TEXT, _format_oversubscribe, since=45),
    Row("partition.state", enums.PARTITION_STATE, "state_up"),
    Row("suspend_time", LIMIT32),
)
