"""What administrators do: change nodes and partitions, and steer the controller itself."""

from __future__ import annotations

import re

from flurm.bridge import unbuilt
from flurm.bridge.calls import PARTITION_MANAGER, Call, Mapped, for_jobs
from flurm.bridge.configure import node_of
from flurm.bridge.context import Context
from flurm.bridge.nodes.features import has_active_features
from flurm.bridge.nodes.sets import sets_after, without_sets
from flurm.bridge.orders import ReadAccounts, Reconfigure, SetDebugFlags, SetLogLevel, Show, Shutdown, TakeOver
from flurm.config import ConfigError
from flurm.config.cpu_binds import names_two_ways
from flurm.config.debug_levels import nearest_level
from flurm.config.from_slurm import node_line
from flurm.config.records import NodeConfig
from flurm.core.commands import (
    CreateNodes,
    CreatePartition,
    DeleteNodes,
    DeletePartition,
    RebootNodes,
    SetUsage,
    UpdateNode,
    UpdatePartition,
)
from flurm.core.effects import Done, Rejected
from flurm.core.nodes import equipment
from flurm.core.nodes.partitions import SIGNS
from flurm.core.places.names import known_nodes
from flurm.core.records.enums import NodeFlag, PartitionState, Refusal
from flurm.core.records.enums import NodeState as CoreNodeState
from flurm.core.records.nodes import CREATED, Node, Partition
from flurm.core.records.power import IS_OFF
from flurm.core.records.record import UNLIMITED
from protocol import messages as wire
from protocol.constants import (
    INFINITE,
    INFINITE16,
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    NO_VAL64,
    SHARED_FORCE,
    CpuBind,
    NodeState,
    NodeStateFlag,
    PartitionFlag,
    PreemptMode,
    ShutdownOp,
)
from protocol.dbd_constants import UpdateType
from protocol.field_constants import RebootFlag
from protocol.versions import Version

__all__ = [
    "create_nodes",
    "create_partition",
    "delete_nodes",
    "delete_partition",
    "reboot_nodes",
    "reconfigure",
    "set_dampening_factor",
    "set_debug_flags",
    "set_debug_level",
    "set_schedlog_level",
    "shutdown",
    "take_control",
    "takeover",
    "update_node",
    "update_partition",
]

_NODE_ORDERS = {
    NodeState.DOWN: "down",
    NodeState.FUTURE: "future",
    NodeState.IDLE: "idle",
    NodeStateFlag.DRAIN: "drain",
    NodeStateFlag.FAIL: "fail",
    NodeStateFlag.NO_RESPOND: "no_respond",
    NodeStateFlag.POWER_DOWN: "power_down",
    NodeStateFlag.POWER_DOWN | NodeStateFlag.POWER_DRAIN: "power_down_asap",
    NodeStateFlag.POWER_DOWN | NodeStateFlag.POWERED_DOWN: "power_down_force",
    NodeStateFlag.POWER_UP: "power_up",
    NodeStateFlag.REBOOT_CANCEL: "cancel_reboot",
    NodeStateFlag.RESUME: "resume",
    NodeStateFlag.UNDRAIN: "undrain",
}


def update_node(record: wire.NodeUpdate, context: Context) -> Mapped:
    """REQUEST_UPDATE_NODE: scontrol update nodename."""
    if names_two_ways(record.cpu_bind):
        return _TWO_WAYS
    if not (names := without_sets(record.node_names, context)):
        return Rejected(Refusal.INVALID_NODE_NAME)
    if refusal := unbuilt.refusal(record, context.cluster.settings):
        return refusal
    state: str | None = None
    if record.node_state != NO_VAL:
        state = _NODE_ORDERS.get(record.node_state)  # type: ignore[call-overload]
        if state is None:
            return Rejected(Refusal.INVALID_NODE_STATE)
        if state.startswith("power_") and context.cluster.settings.power is None:
            return Rejected(Refusal.INVALID_NODE_STATE, IS_OFF)
    if not has_active_features(record, names, context.cluster):
        return Rejected(Refusal.ACTIVE_FEATURE_NOT_SUBSET)
    if record.gres and (lack := _lack(record.gres, names, context)):
        return Rejected(Refusal.INVALID_GRES, f"{lack}; the node daemon must report the additional devices first")
    command = UpdateNode(
        now_s=context.now_s,
        user_id=context.uid,
        names=names,
        state=state,
        reason=record.reason,
        changes=_node_changes(record) | _resumption(record.resume_after, state, context.now_s),
    )
    return for_jobs(command)


def _lack(gres: str, names: str, context: Context) -> str | None:
    """Why one of the nodes would be drained if it were said to have so much."""
    nodes = (context.cluster.nodes[name] for name in known_nodes(context.cluster, names) or ())
    faults = ((each.name, equipment.fault(each.with_(gres=gres), each.found)) for each in nodes if each.found)
    return next((f"{name}: {fault}" for name, fault in faults if fault), None)


def reboot_nodes(record: wire.RebootRequest, context: Context) -> Mapped:
    """REQUEST_REBOOT_NODES: scontrol reboot [ASAP] [nextstate=] [reason=] NODES."""
    return unbuilt.refusal(record, context.cluster.settings) or for_jobs(
        RebootNodes(
            now_s=context.now_s,
            user_id=context.uid,
            names=without_sets(record.node_list, context),
            asap=bool(record.flags & RebootFlag.ASAP),
            next_state=_NEXT_STATES.get(record.next_state),
            reason=record.reason or None,
        )
    )


_TWO_WAYS = Rejected(Refusal.INVALID_ARGUMENT, "CpuBind: expected one of none, socket, ldom, core, thread and off")
_NEXT_STATES: dict[int, str] = {int(NodeState.DOWN): "down", int(NodeStateFlag.RESUME): "resume"}


def _node_changes(record: wire.NodeUpdate) -> dict[str, object]:
    changes = _binding_change(record.cpu_bind)
    for name in ("comment", "extra", "gres", "instance_id", "instance_type"):
        text = getattr(record, name)
        if text is not None:
            changes[name] = text or None
    if record.features is not None:
        changes["features"] = _words(record.features)
        changes["active_features"] = None
    if record.features_act is not None:
        changes["active_features"] = _words(record.features_act)
    if record.weight != NO_VAL:
        changes["weight"] = record.weight
    if record.node_addr:
        changes["address"] = record.node_addr
    if record.node_hostname:
        changes["hostname"] = record.node_hostname
    return changes


def _binding_change(bits: int) -> dict[str, object]:
    return {"cpu_bind": 0 if bits & CpuBind.OFF else bits} if bits else {}


def _resumption(after_s: int, state: str | None, now_s: int) -> dict[str, object]:
    """ResumeAfter= goes with DOWN and DRAIN; -1 takes it back."""
    if after_s == INFINITE:
        return {"resume_s": 0}
    return {"resume_s": now_s + after_s} if after_s != NO_VAL and state in ("down", "drain") else {}


def _words(text: str) -> tuple[str, ...]:
    return tuple(word for word in text.split(",") if word)


def create_nodes(record: wire.NodeUpdate, context: Context) -> Mapped:
    """REQUEST_CREATE_NODE: scontrol create nodename=; `extra` is the whole line as in slurm.conf."""
    line = record.extra or ""
    only = Rejected(
        Refusal.INVALID_NODE_STATE, "Only State=FUTURE and State=CLOUD allowed for nodes created by scontrol"
    )
    try:
        found = node_line(line, context.config.slurmd_port, context.config.node_defaults)
    except (ConfigError, ValueError) as error:
        if isinstance(error, ConfigError) and error.key == "State":
            return only
        return Rejected(Refusal.UNSPECIFIED, f"Failed to parse nodeline '{line[:200]}': {_without_place(error)}")
    if any(each.state.upper() not in ("FUTURE", "CLOUD") for each in found):
        return only
    nodes = tuple(_created(each, context.now_s) for each in found)
    return for_jobs(CreateNodes(now_s=context.now_s, user_id=context.uid, nodes=nodes))


def _without_place(error: ConfigError | ValueError) -> str:
    """What is wrong in a line that stands in no file."""
    return str(error.all[0]).partition(": ")[2] if isinstance(error, ConfigError) else str(error)


def _created(config: NodeConfig, now_s: int) -> Node:
    """A node that waits for its daemon: FUTURE ones are hidden, CLOUD ones are powered down."""
    node = node_of(config, 0, now_s).with_(declared=CREATED)
    if config.state.upper() == "FUTURE":
        return node
    return node.with_(state=CoreNodeState.IDLE, flags=NodeFlag.CLOUD | NodeFlag.POWERED_DOWN, last_busy_s=now_s)


def delete_nodes(record: wire.NodeUpdate, context: Context) -> Mapped:
    """REQUEST_DELETE_NODE: scontrol delete nodename=."""
    names = without_sets(record.node_names, context)
    return for_jobs(DeleteNodes(now_s=context.now_s, user_id=context.uid, names=names))


def create_partition(record: wire.PartitionUpdate, context: Context) -> Mapped:
    """REQUEST_CREATE_PARTITION: scontrol create partitionname."""
    if refusal := _refusal_of_partition(record, context):
        return refusal
    partition = Partition(name=record.name or "", min_nodes=1).with_(**_partition_changes(record, context))
    if record.state_up != NO_VAL16:
        partition = partition.with_(state=PartitionState(record.state_up))
    if (partition.default_time_min or 0) > partition.max_time_min:  # no job could start that names no time
        partition = partition.with_(default_time_min=None)
    command = CreatePartition(now_s=context.now_s, user_id=context.uid, partition=partition)
    return Call(PARTITION_MANAGER, command)


def update_partition(record: wire.PartitionUpdate, context: Context) -> Mapped:
    """REQUEST_UPDATE_PARTITION: scontrol update partitionname."""
    if refusal := _refusal_of_partition(record, context):
        return refusal
    command = UpdatePartition(
        now_s=context.now_s,
        user_id=context.uid,
        name=record.name or "",
        state=None if record.state_up == NO_VAL16 else PartitionState(record.state_up),
        changes=_partition_changes(record, context),
    )
    return Call(PARTITION_MANAGER, command)


def delete_partition(record: wire.PartitionDelete, context: Context) -> Mapped:
    """REQUEST_DELETE_PARTITION: scontrol delete partitionname."""
    command = DeletePartition(now_s=context.now_s, user_id=context.uid, name=record.name or "")
    return Call(PARTITION_MANAGER, command)


_PARTITION_TEXTS = {
    "allow_accounts": "allow_accounts",
    "allow_groups": "allow_groups",
    "allow_qos": "allow_qos",
    "deny_accounts": "deny_accounts",
    "deny_qos": "deny_qos",
    "allow_alloc_nodes": "allow_alloc_nodes",
    "alternate": "alternate",
    "billing_weights_str": "billing_weights",
    "qos_char": "qos",
}

_PARTITION_NUMBERS = {
    "max_time": ("max_time_min", NO_VAL),
    "default_time": ("default_time_min", NO_VAL),
    "min_nodes": ("min_nodes", NO_VAL),
    "max_nodes": ("max_nodes", NO_VAL),
    "grace_time": ("grace_time_s", NO_VAL),
    "max_cpus_per_node": ("max_cpus_per_node", NO_VAL),
    "max_cpus_per_socket": ("max_cpus_per_socket", NO_VAL),
    "priority_job_factor": ("priority_job_factor", NO_VAL16),
    "priority_tier": ("priority_tier", NO_VAL16),
}

_PARTITION_FLAGS = {
    "is_default": (PartitionFlag.DEFAULT, PartitionFlag.DEFAULT_CLR),
    "hidden": (PartitionFlag.HIDDEN, PartitionFlag.HIDDEN_CLR),
    "disable_root_jobs": (PartitionFlag.NO_ROOT, PartitionFlag.NO_ROOT_CLR),
    "root_only": (PartitionFlag.ROOT_ONLY, PartitionFlag.ROOT_ONLY_CLR),
    "requires_reservation": (PartitionFlag.REQ_RESV, PartitionFlag.REQ_RESV_CLR),
    "least_loaded": (PartitionFlag.LLN, PartitionFlag.LLN_CLR),
    "exclusive_user": (PartitionFlag.EXCLUSIVE_USER, PartitionFlag.EXC_USER_CLR),
    "powers_down_on_idle": (PartitionFlag.PDOI, PartitionFlag.PDOI_CLR),
}


_JOB_DEFAULT = re.compile(r"def(cpu|mem)pergpu=([0-9]{1,9})")
_TRES = re.compile(r"(cpu|mem|energy|node|billing|vmem|pages)=|(gres|license|bb|fs|ic)[/=]")


def _refusal_of_partition(record: wire.PartitionUpdate, context: Context) -> Rejected | None:
    if names_two_ways(record.cpu_bind):
        return _TWO_WAYS
    defaults = filter(None, (record.job_defaults_str or "").lower().replace("(null)", "").split(","))
    if not all(map(_JOB_DEFAULT.fullmatch, defaults)):
        return Rejected(Refusal.INVALID_JOB_DEFAULTS)
    for word in filter(None, (record.billing_weights_str or "").lower().replace("(null)", "").split(",")):
        if not _TRES.match(word.strip()):  # it would count for nothing, and jobs might cost nothing
            return Rejected(Refusal.INVALID_ARGUMENT, f"{word[:40]}: expected weights such as CPU=1,Mem=1G,GRES/gpu=2")
    return unbuilt.refusal(record, context.cluster.settings)


def _partition_changes(record: wire.PartitionUpdate, context: Context) -> dict[str, object]:
    """The Partition fields that the request gives a value for."""
    changes = _binding_change(record.cpu_bind)
    for name, field in _PARTITION_TEXTS.items():
        text = getattr(record, name)
        if text is not None:
            is_for_all = name.startswith("allow_") and text.upper() == "ALL"
            changes[field] = None if is_for_all or text in ("", "(null)") else text
    if (record.alternate or "").upper() == "NONE":
        changes["alternate"] = None
    if record.nodes is not None:
        changes |= _partition_nodes(record.name or "", record.nodes, context)
    for name, (field, unset) in _PARTITION_NUMBERS.items():
        number = getattr(record, name)
        if number != unset:
            changes[field] = number
    for field, (on, off) in _PARTITION_FLAGS.items():
        if record.flags & on:
            changes[field] = True
        elif record.flags & off:
            changes[field] = False
    if record.over_time_limit != NO_VAL16:
        changes["over_time_limit_min"] = UNLIMITED if record.over_time_limit == INFINITE16 else record.over_time_limit
    if record.preempt_mode != NO_VAL16:
        changes["preempt_mode"] = ",".join(_preemption(record.preempt_mode)) or "OFF"
    if record.max_share != NO_VAL16:
        changes |= _sharing(record.max_share)
    elif _gives_up_whole_nodes(record, context):
        changes |= _sharing(1)
    if record.job_defaults_str is not None:
        given = dict(_JOB_DEFAULT.findall(record.job_defaults_str.lower()))
        changes |= {"cpus_per_gpu": int(given.get("cpu", 0)), "memory_per_gpu_mib": int(given.get("mem", 0))}
    changes |= _partition_memory("default", record.def_mem_per_cpu)
    changes |= _partition_memory("max", record.max_mem_per_cpu)
    return changes


def _gives_up_whole_nodes(record: wire.PartitionUpdate, context: Context) -> bool:
    """Exclusive=NO and USER, which scontrol 26.05 sends as two flags, take the place of Exclusive=NODE."""
    known = context.cluster.partitions.get(record.name or "")
    of_users = record.flags & (PartitionFlag.EXCLUSIVE_USER | PartitionFlag.EXC_USER_CLR)
    is_said = context.version >= Version.V26_05 and of_users and record.flags & PartitionFlag.EXC_TOPO_CLR
    return bool(is_said and known and known.over_subscribe.upper() == "EXCLUSIVE")


def _partition_nodes(name: str, text: str, context: Context) -> dict[str, object]:
    """The sets of a list also say by which features nodes join from now on."""
    nodes = without_sets(text, context)
    sets = sets_after(text, context.cluster.partitions.get(name, Partition(name)), context)
    return sets if text.startswith(SIGNS) and not nodes else {"nodes": nodes, **sets}


def _preemption(value: int) -> list[str]:
    """The words of a preemption mode; left out are bits that mean nothing, and GANG, which is the cluster's."""
    return [mode.name for mode in PreemptMode if mode.name and value & mode and mode is not PreemptMode.GANG]


def _sharing(value: int) -> dict[str, object]:
    count = value & ~SHARED_FORCE
    if value & SHARED_FORCE:
        return {"over_subscribe": "FORCE", "max_share": count}
    word = "EXCLUSIVE" if count == 0 else "NO" if count == 1 else "YES"
    return {"over_subscribe": word, "max_share": count}


def _partition_memory(kind: str, value: int) -> dict[str, object]:
    """Memory per CPU has the top bit, memory per node has not; 0 takes the limit away."""
    if value == NO_VAL64:
        return {}
    per_cpu, per_node = f"{kind}_memory_per_cpu_mib", f"{kind}_memory_per_node_mib"
    if value & MEM_PER_CPU:
        return {per_cpu: (value & ~MEM_PER_CPU) or None, per_node: None}
    return {per_node: value or None, per_cpu: None}


def reconfigure(record: None, context: Context) -> Mapped:
    """REQUEST_RECONFIGURE: scontrol reconfigure."""
    return Reconfigure()


def shutdown(record: wire.ShutdownRequest, context: Context) -> Mapped:
    """REQUEST_SHUTDOWN: scontrol shutdown; a core file, as it can ask for, is not written."""
    return Shutdown(context.uid, nodes=record.options == ShutdownOp.ALL)


def take_control(record: None, context: Context) -> Mapped:
    """REQUEST_CONTROL: another controller asks this one to stand back; which leads is for their consensus to say."""
    return Done()


def takeover(record: None, context: Context) -> Mapped:
    """REQUEST_TAKEOVER: scontrol takeover."""
    return TakeOver()


def set_debug_level(record: wire.SetDebugLevel, context: Context) -> Mapped:
    """REQUEST_SET_DEBUG_LEVEL: scontrol setdebug, with the nearest of our levels."""
    return SetLogLevel(nearest_level(record.debug_level), record.debug_level)


def set_debug_flags(record: wire.SetDebugFlags, context: Context) -> Mapped:
    """REQUEST_SET_DEBUG_FLAGS: scontrol setdebugflags."""
    return SetDebugFlags(record.debug_flags_plus, record.debug_flags_minus)


def set_schedlog_level(record: wire.SetDebugLevel, context: Context) -> Mapped:
    """REQUEST_SET_SCHEDLOG_LEVEL: refused as in Slurm where SlurmSchedLogFile is not set; we write none."""
    return Rejected(Refusal.DISABLED)


def set_dampening_factor(record: wire.SetFsDampeningFactor, context: Context) -> Mapped:
    """REQUEST_SET_FS_DAMPENING_FACTOR: scontrol fsdampeningfactor."""
    return Show("FairShareDampeningFactor", str(record.dampening_factor))


def accounts_changed(record: object, context: Context) -> Mapped:
    """ACCOUNTING_UPDATE_MSG and its kin: what a daemon says is new is not believed, but asked for. Only
    sacctmgr's RawUsage= comes this way alone."""
    told = {each.type: each.objects or () for each in getattr(record, "update_list", ())}
    associations = tuple(each.id for each in told.get(UpdateType.REMOVE_ASSOC_USAGE, ()))
    if (qos := dict(map(_usage_of, told.get(UpdateType.UPDATE_QOS_USAGE, ())))) or associations:
        return for_jobs(SetUsage(context.uid, associations, qos, now_s=context.now_s))
    return ReadAccounts() if context.cluster.accounting.keeper == "daemon" else Rejected(Refusal.INVALID_ARGUMENT)


def _usage_of(told: wire.DbQos | wire.DbQosWithUsage) -> tuple[int, float]:
    if isinstance(told, wire.DbQos):
        return told.id, 0.0
    whole = (told.usage.usage_raw or "").partition(".")[0]
    return told.qos.id, float(whole[:20]) if whole.isdecimal() else 0.0
