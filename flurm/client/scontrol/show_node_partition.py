"""The output of `scontrol show node` and `scontrol show partition`."""

from collections.abc import Iterator, Sequence

from flurm.client.formatting import format_oversubscribe, format_quantity, format_time, or_null, user_name
from flurm.client.preempt_mode import format_preempt_mode
from flurm.client.scontrol.show_job import join_lines
from flurm.config.cpu_bind import format_cpu_bind_flags
from flurm.slurm.state_names import format_partition_state, node_base_name, node_flag_names
from flurm.slurm.times import format_full_duration
from protocol.constants import (
    INFINITE,
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    NO_VAL64,
    NodeState,
    NodeStateFlag,
    PartitionFlag,
)
from protocol.hostlist import expand
from protocol.messages.common import JobDefaults
from protocol.messages.nodes import NodeInfo
from protocol.messages.partitions import PartitionInfo

_SLURMD_PORT = 6818
_REBOOTS = NodeStateFlag.REBOOT_REQUESTED | NodeStateFlag.REBOOT_ISSUED
_NEXT_STATES: dict[int, str] = {NodeState.DOWN: "DOWN", NodeStateFlag.RESUME: "RESUME"}


def partitions_by_node(partitions: Sequence[PartitionInfo]) -> dict[str, list[str]]:
    """Map each node name to the names of its partitions."""
    membership: dict[str, list[str]] = {}
    for part in partitions:
        for name in expand(part.nodes) if part.nodes else []:
            membership.setdefault(name, []).append(part.name or "")
    return membership


def format_node(node: NodeInfo, partitions: Sequence[str], *, one_line: bool) -> str:
    """Format a node for `scontrol show node`."""
    return join_lines(list(_node_lines(node, partitions)), one_line=one_line)


def _format_cpu_bind(bits: int) -> str:
    """Format a node's or partition's `CpuBind=` item with a leading space, or "" if it is unset."""
    return f" CpuBind={format_cpu_bind_flags(bits)}" if bits else ""


def _node_lines(node: NodeInfo, partitions: Sequence[str]) -> Iterator[str]:
    """Yield the `scontrol show node` lines of a node that belongs to the named `partitions`."""
    arch = f" Arch={node.arch}" if node.arch else ""
    yield f"NodeName={node.name}{arch}{_format_cpu_bind(node.cpu_bind)} CoresPerSocket={node.cores} "
    load = "N/A" if node.cpu_load == NO_VAL else f"{node.cpu_load / 100:.2f}"
    alloc = node.select_nodeinfo
    yield f"CPUAlloc={alloc.alloc_cpus} CPUEfctv={node.cpus_efctv} CPUTot={node.cpus} CPULoad={load}"
    yield f"AvailableFeatures={or_null(node.features)}"
    yield f"ActiveFeatures={or_null(node.features_act)}"
    yield f"Gres={or_null(node.gres)}"
    if node.gres_drain:
        yield f"GresDrain={node.gres_drain}"
    if node.gres_used:
        yield f"GresUsed={node.gres_used}"
    if node.node_hostname or node.node_addr:
        port = f"Port={node.port} " if node.port != _SLURMD_PORT else ""
        version = f"Version={node.version}" if node.version else ""
        bcast = f"BcastAddr={node.bcast_address} " if node.bcast_address else ""
        yield f"NodeAddr={node.node_addr} NodeHostName={node.node_hostname} {bcast}{port}{version}"
    if node.os:
        yield f"OS={node.os} "
    free = "N/A" if node.free_mem == NO_VAL64 else str(node.free_mem)
    yield (
        f"RealMemory={node.real_memory} AllocMem={alloc.alloc_memory} FreeMem={free}"
        f" Sockets={node.sockets} Boards={node.boards}"
    )
    specialized = {
        "CoreSpecCount": node.core_spec_cnt,
        "CPUSpecList": node.cpu_spec_list,
        "MemSpecLimit": node.mem_spec_limit,
    }
    if any(specialized.values()):
        yield " ".join(f"{name}={value}" for name, value in specialized.items() if value) + " "
    state = "+".join([node_base_name(node.node_state), *node_flag_names(node.node_state)])
    owner = "N/A" if node.owner == NO_VAL else f"{user_name(node.owner)}({node.owner})"
    yield (
        f"State={state} ThreadsPerCore={node.threads} TmpDisk={node.tmp_disk} Weight={node.weight}"
        f" Owner={owner} MCS_label={node.mcs_label or 'N/A'}"
    )
    if node.node_state & _REBOOTS and node.next_state in _NEXT_STATES:
        yield f"NextState={_NEXT_STATES[node.next_state]}"
    if partitions:
        yield f"Partitions={','.join(partitions)} "
    yield (
        f"BootTime={format_time(node.boot_time, 'None')} SlurmdStartTime={format_time(node.slurmd_start_time, 'None')}"
    )
    yield f"LastBusyTime={format_time(node.last_busy, 'Unknown')}"
    yield f"CfgTRES={node.tres_fmt_str or ''}"
    yield f"AllocTRES={alloc.tres_alloc_fmt_str or ''}"
    yield "CapWatts=n/a"
    yield f"CurrentWatts={_format_watts(node.energy.current_watts)} AveWatts={_format_watts(node.energy.ave_watts)}"
    yield "ExtSensorsJoules=n/s ExtSensorsWatts=0 ExtSensorsTemp=n/s"
    if node.reason:
        attribution = ""
        if node.reason_time:
            attribution = f" [{user_name(node.reason_uid)}@{format_time(node.reason_time)}]"
        yield f"Reason={node.reason}{attribution}"
    if node.comment:
        yield f"Comment={node.comment}"
    if node.extra:
        yield f"Extra={node.extra}"
    if node.topology_str:
        yield f"Topology={node.topology_str}"


def _format_watts(value: int) -> str:
    """Format a power reading, or return `n/s` (not supported) if there is none."""
    return "n/s" if value == NO_VAL else str(value)


def format_partition(part: PartitionInfo, *, one_line: bool) -> str:
    """Format a partition for `scontrol show partition`."""
    return join_lines(list(_partition_lines(part)), one_line=one_line)


def _format_minutes(minutes: int, default: str) -> str:
    """Format minutes as `[days-]HH:MM:SS` or `UNLIMITED`, or return `default` if they are unset."""
    if minutes == INFINITE:
        return "UNLIMITED"
    return default if minutes == NO_VAL else format_full_duration(minutes * 60)


def _partition_lines(part: PartitionInfo) -> Iterator[str]:
    """Yield the lines of one partition for `scontrol show partition`."""

    def yes_no(flag: PartitionFlag) -> str:
        """Return `YES` if the partition has the flag, or else `NO`."""
        return "YES" if part.flags & flag else "NO"

    yield f"PartitionName={part.name}"
    accounts = (
        f"DenyAccounts={part.deny_accounts}" if part.deny_accounts else f"AllowAccounts={part.allow_accounts or 'ALL'}"
    )
    qos = f"DenyQos={part.deny_qos}" if part.deny_qos else f"AllowQos={part.allow_qos or 'ALL'}"
    yield f"AllowGroups={part.allow_groups or 'ALL'} {accounts} {qos}"
    alternate = f" Alternate={part.alternate}" if part.alternate else ""
    alloc_nodes, default = part.allow_alloc_nodes or "ALL", yes_no(PartitionFlag.DEFAULT)
    binding = f"{_format_cpu_bind(part.cpu_bind)} " if part.cpu_bind else ""
    yield f"AllocNodes={alloc_nodes}{alternate} Default={default}{binding} QoS={part.qos_char or 'N/A'}"
    yield (
        f"DefaultTime={_format_minutes(part.default_time, 'NONE')} DisableRootJobs={yes_no(PartitionFlag.NO_ROOT)}"
        f" ExclusiveUser={yes_no(PartitionFlag.EXCLUSIVE_USER)} GraceTime={part.grace_time}"
        f" Hidden={yes_no(PartitionFlag.HIDDEN)}"
    )
    max_nodes = "UNLIMITED" if part.max_nodes == INFINITE else format_quantity(part.max_nodes)
    cpus = "UNLIMITED" if part.max_cpus_per_node == INFINITE else str(part.max_cpus_per_node)
    yield (
        f"MaxNodes={max_nodes} MaxTime={_format_minutes(part.max_time, 'UNLIMITED')} "
        f"MinNodes={format_quantity(part.min_nodes)}"
        f" LLN={yes_no(PartitionFlag.LLN)} MaxCPUsPerNode={cpus}"
    )
    if part.nodesets:
        yield f"NodeSets={part.nodesets}"
    yield f"Nodes={or_null(part.nodes)}"
    yield (
        f"PriorityJobFactor={part.priority_job_factor} PriorityTier={part.priority_tier}"
        f" RootOnly={yes_no(PartitionFlag.ROOT_ONLY)} ReqResv={yes_no(PartitionFlag.REQ_RESV)} "
        f"OverSubscribe={format_oversubscribe(part.max_share)}"
    )
    over_time = {NO_VAL16: "NONE", 0xFFFF: "UNLIMITED"}.get(part.over_time_limit, str(part.over_time_limit))
    yield f"OverTimeLimit={over_time} PreemptMode={format_preempt_mode(part.preempt_mode)}"
    if part.topology_name:
        yield f"Topology={part.topology_name}"
    yield (
        f"State={format_partition_state(part.state_up)} TotalCPUs={part.total_cpus} TotalNodes={part.total_nodes}"
        f" SelectTypeParameters={_format_select_type(part.cr_type)}"
    )
    yield f"JobDefaults={format_job_defaults(part.job_defaults_list)}"
    yield f"{format_memory_limit('DefMem', part.def_mem_per_cpu)} {format_memory_limit('MaxMem', part.max_mem_per_cpu)}"
    yield f"TRES={or_null(part.tres_fmt_str)}"
    if part.billing_weights_str:
        yield f"TRESBillingWeights={part.billing_weights_str}"


_JOB_DEFAULTS = {1: "DefCpuPerGPU", 2: "DefMemPerGPU"}


def format_job_defaults(defaults: Sequence[JobDefaults] | None) -> str:
    """Format the DefCpuPerGPU and DefMemPerGPU settings, or return `(null)`."""
    return (
        ",".join(f"{_JOB_DEFAULTS.get(entry.type, entry.type)}={entry.value}" for entry in defaults or ()) or "(null)"
    )


def _format_select_type(cr_type: int) -> str:
    """Format a partition's SelectTypeParameters, such as `CR_CORE_MEMORY`, or `NONE`."""
    names = [name for bit, name in ((1, "CR_CPU"), (2, "CR_SOCKET"), (4, "CR_CORE")) if cr_type & bit]
    if cr_type & 0x10:
        names = [f"{name}_MEMORY" for name in names] or ["CR_MEMORY"]
    return ",".join(names) or "NONE"


def format_memory_limit(name: str, value: int) -> str:
    """Format a memory default or limit as `{name}PerCPU=` or `{name}PerNode=` with its value."""
    if value & MEM_PER_CPU and value != NO_VAL64:
        return f"{name}PerCPU={value & ~MEM_PER_CPU}"
    return f"{name}PerNode={'UNLIMITED' if value == 0 else value}"
