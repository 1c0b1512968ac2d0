"""`scontrol show node` and `show partition`, line by line."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from flurm.bridge.states import node_base_word, node_flag_words, partition_state
from flurm.bridge.times import full_span
from flurm.client.preemption import preempt_text
from flurm.client.scontrol.show_job import join_lines
from flurm.client.texts import amount, moment, or_null, user_name
from flurm.config.cpu_binds import binding_in_words
from protocol.constants import (
    INFINITE,
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    NO_VAL64,
    SHARED_FORCE,
    NodeState,
    NodeStateFlag,
    PartitionFlag,
)
from protocol.hostlist import expand
from protocol.messages import JobDefaults, NodeInfo, PartitionInfo

__all__ = ["node_text", "partition_text", "partitions_of"]

_SLURMD_PORT = 6818
_REBOOTS = NodeStateFlag.REBOOT_REQUESTED | NodeStateFlag.REBOOT_ISSUED
_NEXT_STATES: dict[int, str] = {NodeState.DOWN: "DOWN", NodeStateFlag.RESUME: "RESUME"}


def partitions_of(parts: Sequence[PartitionInfo]) -> dict[str, list[str]]:
    """Node name -> the partitions it is in."""
    found: dict[str, list[str]] = {}
    for part in parts:
        for name in expand(part.nodes) if part.nodes else []:
            found.setdefault(name, []).append(part.name or "")
    return found


def node_text(node: NodeInfo, partitions: Sequence[str], *, one_line: bool) -> str:
    """A node."""
    return join_lines(list(_node_lines(node, partitions)), one_line=one_line)


def _binding(bits: int) -> str:
    return f" CpuBind={binding_in_words(bits)}" if bits else ""


def _node_lines(node: NodeInfo, partitions: Sequence[str]) -> Iterator[str]:
    arch = f" Arch={node.arch}" if node.arch else ""
    yield f"NodeName={node.name}{arch}{_binding(node.cpu_bind)} CoresPerSocket={node.cores} "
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
    kept = {"CoreSpecCount": node.core_spec_cnt, "CPUSpecList": node.cpu_spec_list, "MemSpecLimit": node.mem_spec_limit}
    if any(kept.values()):
        yield " ".join(f"{name}={value}" for name, value in kept.items() if value) + " "
    state = "+".join([node_base_word(node.node_state), *node_flag_words(node.node_state)])
    owner = "N/A" if node.owner == NO_VAL else f"{user_name(node.owner)}({node.owner})"
    yield (
        f"State={state} ThreadsPerCore={node.threads} TmpDisk={node.tmp_disk} Weight={node.weight}"
        f" Owner={owner} MCS_label={node.mcs_label or 'N/A'}"
    )
    if node.node_state & _REBOOTS and node.next_state in _NEXT_STATES:
        yield f"NextState={_NEXT_STATES[node.next_state]}"
    if partitions:
        yield f"Partitions={','.join(partitions)} "
    yield f"BootTime={moment(node.boot_time, 'None')} SlurmdStartTime={moment(node.slurmd_start_time, 'None')}"
    yield f"LastBusyTime={moment(node.last_busy, 'Unknown')}"
    yield f"CfgTRES={node.tres_fmt_str or ''}"
    yield f"AllocTRES={alloc.tres_alloc_fmt_str or ''}"
    yield "CapWatts=n/a"
    yield f"CurrentWatts={_watts(node.energy.current_watts)} AveWatts={_watts(node.energy.ave_watts)}"
    yield "ExtSensorsJoules=n/s ExtSensorsWatts=0 ExtSensorsTemp=n/s"
    if node.reason:
        where = ""
        if node.reason_time:
            where = f" [{user_name(node.reason_uid)}@{moment(node.reason_time)}]"
        yield f"Reason={node.reason}{where}"
    if node.comment:
        yield f"Comment={node.comment}"
    if node.extra:
        yield f"Extra={node.extra}"


def _watts(value: int) -> str:
    return "n/s" if value == NO_VAL else str(value)


def partition_text(part: PartitionInfo, *, one_line: bool) -> str:
    """A partition."""
    return join_lines(list(_partition_lines(part)), one_line=one_line)


def _span(minutes: int, absent: str) -> str:
    if minutes == INFINITE:
        return "UNLIMITED"
    return absent if minutes == NO_VAL else full_span(minutes * 60)


def _partition_lines(part: PartitionInfo) -> Iterator[str]:
    def yes(flag: PartitionFlag) -> str:
        return "YES" if part.flags & flag else "NO"

    yield f"PartitionName={part.name}"
    accounts = (
        f"DenyAccounts={part.deny_accounts}" if part.deny_accounts else f"AllowAccounts={part.allow_accounts or 'ALL'}"
    )
    qos = f"DenyQos={part.deny_qos}" if part.deny_qos else f"AllowQos={part.allow_qos or 'ALL'}"
    yield f"AllowGroups={part.allow_groups or 'ALL'} {accounts} {qos}"
    alternate = f" Alternate={part.alternate}" if part.alternate else ""
    allocating, default = part.allow_alloc_nodes or "ALL", yes(PartitionFlag.DEFAULT)
    binding = f"{_binding(part.cpu_bind)} " if part.cpu_bind else ""
    yield f"AllocNodes={allocating}{alternate} Default={default}{binding} QoS={part.qos_char or 'N/A'}"
    yield (
        f"DefaultTime={_span(part.default_time, 'NONE')} DisableRootJobs={yes(PartitionFlag.NO_ROOT)}"
        f" ExclusiveUser={yes(PartitionFlag.EXCLUSIVE_USER)} GraceTime={part.grace_time}"
        f" Hidden={yes(PartitionFlag.HIDDEN)}"
    )
    most = "UNLIMITED" if part.max_nodes == INFINITE else amount(part.max_nodes)
    cpus = "UNLIMITED" if part.max_cpus_per_node == INFINITE else str(part.max_cpus_per_node)
    yield (
        f"MaxNodes={most} MaxTime={_span(part.max_time, 'UNLIMITED')} MinNodes={amount(part.min_nodes)}"
        f" LLN={yes(PartitionFlag.LLN)} MaxCPUsPerNode={cpus}"
    )
    if part.nodesets:
        yield f"NodeSets={part.nodesets}"
    yield f"Nodes={or_null(part.nodes)}"
    yield (
        f"PriorityJobFactor={part.priority_job_factor} PriorityTier={part.priority_tier}"
        f" RootOnly={yes(PartitionFlag.ROOT_ONLY)} ReqResv={yes(PartitionFlag.REQ_RESV)} OverSubscribe={_shared(part)}"
    )
    over = {NO_VAL16: "NONE", 0xFFFF: "UNLIMITED"}.get(part.over_time_limit, str(part.over_time_limit))
    yield f"OverTimeLimit={over} PreemptMode={preempt_text(part.preempt_mode)}"
    yield (
        f"State={partition_state(part.state_up)} TotalCPUs={part.total_cpus} TotalNodes={part.total_nodes}"
        f" SelectTypeParameters={_select(part.cr_type)}"
    )
    yield f"JobDefaults={job_defaults_text(part.job_defaults_list)}"
    yield f"{memory_limit('DefMem', part.def_mem_per_cpu)} {memory_limit('MaxMem', part.max_mem_per_cpu)}"
    yield f"TRES={or_null(part.tres_fmt_str)}"
    if part.billing_weights_str:
        yield f"TRESBillingWeights={part.billing_weights_str}"


_JOB_DEFAULTS = {1: "DefCpuPerGPU", 2: "DefMemPerGPU"}


def job_defaults_text(defaults: Sequence[JobDefaults] | None) -> str:
    """What a GPU comes with."""
    return ",".join(f"{_JOB_DEFAULTS.get(each.type, each.type)}={each.value}" for each in defaults or ()) or "(null)"


def _shared(part: PartitionInfo) -> str:
    share = part.max_share & ~SHARED_FORCE
    if part.max_share & SHARED_FORCE:
        return f"FORCE:{share}"
    return "EXCLUSIVE" if share == 0 else "NO" if share == 1 else f"YES:{share}"


def _select(cr_type: int) -> str:
    words = [word for bit, word in ((1, "CR_CPU"), (2, "CR_SOCKET"), (4, "CR_CORE")) if cr_type & bit]
    if cr_type & 0x10:
        words = [f"{word}_MEMORY" for word in words] or ["CR_MEMORY"]
    return ",".join(words) or "NONE"


def memory_limit(name: str, value: int) -> str:
    """A default or limit of memory, per CPU or per node."""
    if value & MEM_PER_CPU and value != NO_VAL64:
        return f"{name}PerCPU={value & ~MEM_PER_CPU}"
    return f"{name}PerNode={'UNLIMITED' if value == 0 else value}"
