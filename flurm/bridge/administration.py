"""Handlers for administrative RPCs that change nodes, partitions or the controller itself."""

import re

from flurm.bridge import unsupported
from flurm.bridge.admin_requests import ReadAccounts, Reconfigure, SetDebugFlags, SetLogLevel, Show, Shutdown, TakeOver
from flurm.bridge.configure import node_from_config
from flurm.bridge.context import Context
from flurm.bridge.handler_results import PARTITION_MANAGER, Action, ManagerCall, to_job_manager
from flurm.bridge.nodes.node_sets import expand_node_sets, node_set_changes
from flurm.bridge.nodes.topology import check_partition_topology, resolve_node_topology
from flurm.config import ConfigError
from flurm.config.cpu_bind import has_conflicting_bindings
from flurm.config.debug_levels import from_slurm_level
from flurm.config.from_slurm import parse_node_line
from flurm.config.power_actions import controller_reboot_program, find_action
from flurm.config.records import NodeConfig, PowerActionConfig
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
from flurm.core.nodes import gres_validation
from flurm.core.nodes.partitions import SIGNS
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, PartitionState, Refusal
from flurm.core.records.enums import NodeState as CoreNodeState
from flurm.core.records.nodes import CREATED, Node, Partition
from flurm.core.records.power import POWER_SAVING_OFF
from flurm.core.records.record import UNLIMITED
from flurm.core.select import extra_constraints
from flurm.core.select.demand import features_of
from flurm.core.select.node_names import known_nodes
from flurm.core.storage import full_disks
from flurm.util.comma_lists import split_commas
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

_NODE_STATE_ACTIONS = {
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


def update_node(record: wire.NodeUpdate, context: Context) -> Action:
    """Handle REQUEST_UPDATE_NODE (`scontrol update nodename=`)."""
    if has_conflicting_bindings(record.cpu_bind):
        return _CONFLICTING_CPU_BIND
    if not (names := expand_node_sets(record.node_names, context)):
        return Rejected(Refusal.INVALID_NODE_NAME)
    if refusal := unsupported.check_supported(record, context.cluster.settings):
        return refusal
    if full_disks.keeps_earlier_reason(context.cluster, names, record.reason):
        return Done()
    state: str | None = None
    if record.node_state != NO_VAL:
        state = _NODE_STATE_ACTIONS.get(record.node_state)  # type: ignore[call-overload]
        if state is None:
            return Rejected(Refusal.INVALID_NODE_STATE)
        if state.startswith("power_") and context.cluster.settings.power is None:
            return Rejected(Refusal.INVALID_NODE_STATE, POWER_SAVING_OFF)
    needs_json = context.cluster.settings.has_extra_constraints
    if needs_json and record.extra and extra_constraints.parse_node_extra(record.extra) is None:
        return Rejected(Refusal.INVALID_EXTRA, "with extra_constraints, the Extra of a node must be JSON")
    if not _has_valid_active_features(record, names, context.cluster):
        return Rejected(Refusal.ACTIVE_FEATURE_NOT_SUBSET)
    if record.gres and (shortage := _find_gres_shortage(record.gres, names, context)):
        return Rejected(Refusal.INVALID_GRES, f"{shortage}; the node daemon must report the additional devices first")
    changes = _node_changes(record) | _resume_after_change(record.resume_after, state, context.now_s)
    if isinstance(topology := resolve_node_topology(context.cluster, record.topology_str), Rejected):
        return topology
    command = UpdateNode(
        now_s=context.now_s,
        user_id=context.uid,
        names=names,
        state=state,
        reason=record.reason,
        changes=changes if topology is None else changes | {"topology": topology},
    )
    return to_job_manager(command)


def _has_valid_active_features(record: wire.NodeUpdate, nodes: str, cluster: Cluster) -> bool:
    """Return whether each node's active features would be a subset of its available ones after the update."""
    if record.features is None and record.features_act is None:
        return True
    for node in map(cluster.nodes.__getitem__, known_nodes(cluster, nodes) or ()):
        available = node.features if record.features is None else split_commas(record.features)
        active = features_of(node) if record.features_act is None else split_commas(record.features_act)
        if not set(active) <= set(available):
            return False
    return True


def _find_gres_shortage(gres: str, names: str, context: Context) -> str | None:
    """Return why one of the nodes would be drained if it were configured with `gres`, or None."""
    nodes = (context.cluster.nodes[name] for name in known_nodes(context.cluster, names) or ())
    faults = (
        (node.name, gres_validation.validate(node.with_(gres=gres), node.reported_gres))
        for node in nodes
        if node.reported_gres
    )
    return next((f"{name}: {fault}" for name, fault in faults if fault), None)


def reboot_nodes(record: wire.RebootRequest, context: Context) -> Action:
    """Handle REQUEST_REBOOT_NODES (`scontrol reboot [ASAP] [nextstate=] [reason=] [action=] NODES`)."""
    action = find_action(context.config, record.power_action_name)
    if record.power_action_name and action is None:
        return Rejected(Refusal.INVALID_POWER_ACTION)
    names = expand_node_sets(record.node_list, context)
    if action and (refusal := _check_power_action(action, names, context.cluster)):
        return refusal
    return unsupported.check_supported(record, context.cluster.settings) or to_job_manager(
        RebootNodes(
            now_s=context.now_s,
            user_id=context.uid,
            names=names,
            asap=bool(record.flags & RebootFlag.ASAP),
            next_state=_NEXT_STATES.get(record.next_state),
            reason=record.reason or None,
            action=action.name if action else None,
            controller_program=controller_reboot_program(context.config, record.power_action_name),
        )
    )


def _check_power_action(action: PowerActionConfig, names: str, cluster: Cluster) -> Rejected | None:
    """Reject a reboot action that an older slurmd would replace with RebootProgram."""
    for name in known_nodes(cluster, names) or ():
        facts = cluster.nodes[name].facts
        if action.runs_on_node and facts and not facts.is_flurm and 0 < facts.protocol_version < Version.V26_05:
            return Rejected(Refusal.INVALID_POWER_ACTION, f"the daemon of {name} is too old to run power actions")
    return None


_CONFLICTING_CPU_BIND = Rejected(
    Refusal.INVALID_ARGUMENT, "CpuBind: expected one of none, socket, ldom, core, thread and off"
)
_NEXT_STATES: dict[int, str] = {int(NodeState.DOWN): "down", int(NodeStateFlag.RESUME): "resume"}


def _node_changes(record: wire.NodeUpdate) -> dict[str, object]:
    """Return the `Node` fields that the request sets, with their new values."""
    changes = _cpu_bind_change(record.cpu_bind)
    for name in ("comment", "extra", "gres", "instance_id", "instance_type"):
        text = getattr(record, name)
        if text is not None:
            changes[name] = text or None
    if record.features is not None:
        changes["features"] = split_commas(record.features)
        changes["active_features"] = None
    if record.features_act is not None:
        changes["active_features"] = split_commas(record.features_act)
    if record.weight != NO_VAL:
        changes["weight"] = record.weight
    if record.node_addr:
        changes["address"] = record.node_addr
    if record.node_hostname:
        changes["hostname"] = record.node_hostname
    return changes


def _cpu_bind_change(bits: int) -> dict[str, object]:
    """Return the field change for CpuBind=, or an empty dictionary if it is not given."""
    return {"cpu_bind": 0 if bits & CpuBind.OFF else bits} if bits else {}


def _resume_after_change(after_s: int, state: str | None, now_s: int) -> dict[str, object]:
    """Return the field change for ResumeAfter=, which applies only to DOWN and DRAIN. -1 cancels it."""
    if after_s == INFINITE:
        return {"resume_s": 0}
    return {"resume_s": now_s + after_s} if after_s != NO_VAL and state in ("down", "drain") else {}


def create_nodes(record: wire.NodeUpdate, context: Context) -> Action:
    """Handle REQUEST_CREATE_NODE (`scontrol create nodename=`).

    `record.extra` holds the whole node definition in slurm.conf syntax.
    """
    line = record.extra or ""
    invalid_state = Rejected(
        Refusal.INVALID_NODE_STATE, "Only State=FUTURE and State=CLOUD allowed for nodes created by scontrol"
    )
    try:
        node_configs = parse_node_line(line, context.config.slurmd_port, context.config.node_defaults)
    except (ConfigError, ValueError) as error:
        if isinstance(error, ConfigError) and error.key == "State":
            return invalid_state
        return Rejected(
            Refusal.UNSPECIFIED, f"Failed to parse nodeline '{line[:200]}': {_error_without_location(error)}"
        )
    if any(node_config.state.upper() not in ("FUTURE", "CLOUD") for node_config in node_configs):
        return invalid_state
    nodes = tuple(_build_dynamic_node(node_config, context.now_s) for node_config in node_configs)
    if isinstance(topology := resolve_node_topology(context.cluster, nodes[0].topology if nodes else None), Rejected):
        return topology
    nodes = tuple(node.with_(topology=topology, configured_topology=None) for node in nodes)
    return to_job_manager(CreateNodes(now_s=context.now_s, user_id=context.uid, nodes=nodes))


def _error_without_location(error: ConfigError | ValueError) -> str:
    """Return the message of a parse error without its file and line prefix."""
    return str(error.all[0]).partition(": ")[2] if isinstance(error, ConfigError) else str(error)


def _build_dynamic_node(config: NodeConfig, now_s: int) -> Node:
    """Build a node that has not registered yet: hidden if FUTURE, powered down if CLOUD."""
    node = node_from_config(config, 0, now_s).with_(declared=CREATED)
    if config.state.upper() == "FUTURE":
        return node
    return node.with_(state=CoreNodeState.IDLE, flags=NodeFlag.CLOUD | NodeFlag.POWERED_DOWN, last_busy_s=now_s)


def delete_nodes(record: wire.NodeUpdate, context: Context) -> Action:
    """Handle REQUEST_DELETE_NODE (`scontrol delete nodename=`)."""
    names = expand_node_sets(record.node_names, context)
    return to_job_manager(DeleteNodes(now_s=context.now_s, user_id=context.uid, names=names))


def create_partition(record: wire.PartitionUpdate, context: Context) -> Action:
    """Handle REQUEST_CREATE_PARTITION (`scontrol create partitionname=`)."""
    if refusal := _validate_partition(record, context):
        return refusal
    partition = Partition(name=record.name or "", min_nodes=1).with_(**_partition_changes(record, context))
    if record.state_up != NO_VAL16:
        partition = partition.with_(state=PartitionState(record.state_up))
    if (partition.default_time_min or 0) > partition.max_time_min:  # Jobs with the default limit could never start.
        partition = partition.with_(default_time_min=None)
    command = CreatePartition(now_s=context.now_s, user_id=context.uid, partition=partition)
    return ManagerCall(PARTITION_MANAGER, command)


def update_partition(record: wire.PartitionUpdate, context: Context) -> Action:
    """Handle REQUEST_UPDATE_PARTITION (`scontrol update partitionname=`)."""
    if refusal := _validate_partition(record, context):
        return refusal
    command = UpdatePartition(
        now_s=context.now_s,
        user_id=context.uid,
        name=record.name or "",
        state=None if record.state_up == NO_VAL16 else PartitionState(record.state_up),
        changes=_partition_changes(record, context),
    )
    return ManagerCall(PARTITION_MANAGER, command)


def delete_partition(record: wire.PartitionDelete, context: Context) -> Action:
    """Handle REQUEST_DELETE_PARTITION (`scontrol delete partitionname=`)."""
    command = DeletePartition(now_s=context.now_s, user_id=context.uid, name=record.name or "")
    return ManagerCall(PARTITION_MANAGER, command)


_PARTITION_STRINGS = {
    "allow_accounts": "allow_accounts",
    "allow_groups": "allow_groups",
    "allow_qos": "allow_qos",
    "deny_accounts": "deny_accounts",
    "deny_qos": "deny_qos",
    "allow_alloc_nodes": "allow_alloc_nodes",
    "alternate": "alternate",
    "billing_weights_str": "billing_weights",
    "qos_char": "qos",
    "topology_name": "topology",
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
    "exclusive_topo": (PartitionFlag.EXCLUSIVE_TOPO, PartitionFlag.EXC_TOPO_CLR),
    "powers_down_on_idle": (PartitionFlag.PDOI, PartitionFlag.PDOI_CLR),
}


_JOB_DEFAULT = re.compile(r"def(cpu|mem)pergpu=([0-9]{1,9})")
_TRES = re.compile(r"(cpu|mem|energy|node|billing|vmem|pages)=|(gres|license|bb|fs|ic)[/=]")


def _validate_partition(record: wire.PartitionUpdate, context: Context) -> Rejected | None:
    """Return a rejection if the request has an invalid or unsupported setting, otherwise None."""
    if has_conflicting_bindings(record.cpu_bind):
        return _CONFLICTING_CPU_BIND
    if refusal := check_partition_topology(context.cluster, record.topology_name):
        return refusal
    defaults = filter(None, (record.job_defaults_str or "").lower().replace("(null)", "").split(","))
    if not all(map(_JOB_DEFAULT.fullmatch, defaults)):
        return Rejected(Refusal.INVALID_JOB_DEFAULTS)
    for weight in filter(None, (record.billing_weights_str or "").lower().replace("(null)", "").split(",")):
        if not _TRES.match(weight.strip()):  # An unknown TRES would be ignored, so jobs might be billed nothing.
            return Rejected(
                Refusal.INVALID_ARGUMENT, f"{weight[:40]}: expected weights such as CPU=1,Mem=1G,GRES/gpu=2"
            )
    return None


def _partition_changes(record: wire.PartitionUpdate, context: Context) -> dict[str, object]:
    """Return the `Partition` fields that the request sets, with their new values."""
    changes = _cpu_bind_change(record.cpu_bind) | _partition_string_changes(record)
    if record.nodes is not None:
        changes |= _partition_node_changes(record.name or "", record.nodes, context)
    for name, (field, unset) in _PARTITION_NUMBERS.items():
        number = getattr(record, name)
        if number != unset:
            changes[field] = number
    changes |= _partition_flag_changes(record)
    if record.over_time_limit != NO_VAL16:
        changes["over_time_limit_min"] = UNLIMITED if record.over_time_limit == INFINITE16 else record.over_time_limit
    if record.preempt_mode != NO_VAL16:
        changes["preempt_mode"] = ",".join(_preempt_mode_names(record.preempt_mode)) or "OFF"
    if record.max_share != NO_VAL16:
        changes |= _oversubscribe_changes(record.max_share)
    elif _clears_exclusive_node(record, context):
        changes |= _oversubscribe_changes(1)
    if record.job_defaults_str is not None:
        job_defaults = dict(_JOB_DEFAULT.findall(record.job_defaults_str.lower()))
        changes |= {
            "cpus_per_gpu": int(job_defaults.get("cpu", 0)),
            "memory_per_gpu_mib": int(job_defaults.get("mem", 0)),
        }
    changes |= _partition_memory_changes("default", record.def_mem_per_cpu)
    changes |= _partition_memory_changes("max", record.max_mem_per_cpu)
    return changes


def _partition_flag_changes(record: wire.PartitionUpdate) -> dict[str, bool]:
    """Return the boolean fields that a request's flags set or clear."""
    flags = record.flags
    if record.max_share == 0 and flags & PartitionFlag.EXC_USER_CLR:  # Exclusive=NODE in an older protocol version.
        flags |= PartitionFlag.EXC_TOPO_CLR
    return {field: bool(flags & on) for field, (on, off) in _PARTITION_FLAGS.items() if flags & (on | off)}


def _partition_string_changes(record: wire.PartitionUpdate) -> dict[str, object]:
    """Return the string fields that the request sets, with None for those that it clears."""
    changes: dict[str, object] = {}
    for name, field in _PARTITION_STRINGS.items():
        text = getattr(record, name)
        if text is not None:
            allows_all = name.startswith("allow_") and text.upper() == "ALL"
            changes[field] = None if allows_all or text in ("", "(null)") else text
    if (record.alternate or "").upper() == "NONE":
        changes["alternate"] = None
    return changes


def _clears_exclusive_node(record: wire.PartitionUpdate, context: Context) -> bool:
    """Return whether the request replaces Exclusive=NODE with Exclusive=NO or Exclusive=USER.

    scontrol 26.05 sends these values as two flags.
    """
    partition = context.cluster.partitions.get(record.name or "")
    user_flags = record.flags & (PartitionFlag.EXCLUSIVE_USER | PartitionFlag.EXC_USER_CLR)
    is_requested = context.version >= Version.V26_05 and user_flags and record.flags & PartitionFlag.EXC_TOPO_CLR
    return bool(is_requested and partition and partition.over_subscribe.upper() == "EXCLUSIVE")


def _partition_node_changes(name: str, text: str, context: Context) -> dict[str, object]:
    """Return the field changes for a partition's Nodes=.

    NodeSets in the list also determine which features make a node join the partition later.
    """
    nodes = expand_node_sets(text, context)
    sets = node_set_changes(text, context.cluster.partitions.get(name, Partition(name)), context)
    return sets if text.startswith(SIGNS) and not nodes else {"nodes": nodes, **sets}


def _preempt_mode_names(value: int) -> list[str]:
    """Return the names in a PreemptMode mask, omitting unknown bits and the cluster-wide GANG."""
    return [mode.name for mode in PreemptMode if mode.name and value & mode and mode is not PreemptMode.GANG]


def _oversubscribe_changes(value: int) -> dict[str, object]:
    """Convert a request's `max_share` to changes of the partition's OverSubscribe fields."""
    count = value & ~SHARED_FORCE
    if value & SHARED_FORCE:
        return {"over_subscribe": "FORCE", "max_share": count}
    mode = "EXCLUSIVE" if count == 0 else "NO" if count == 1 else "YES"
    return {"over_subscribe": mode, "max_share": count}


def _partition_memory_changes(kind: str, value: int) -> dict[str, object]:
    """Return the field changes for a partition's default or maximum memory.

    `kind` is "default" or "max". The top bit of `value` selects memory per CPU instead of per node. 0 removes the
    limit.
    """
    if value == NO_VAL64:
        return {}
    per_cpu, per_node = f"{kind}_memory_per_cpu_mib", f"{kind}_memory_per_node_mib"
    if value & MEM_PER_CPU:
        return {per_cpu: (value & ~MEM_PER_CPU) or None, per_node: None}
    return {per_node: value or None, per_cpu: None}


def reconfigure(record: None, context: Context) -> Action:
    """Handle REQUEST_RECONFIGURE (`scontrol reconfigure`)."""
    return Reconfigure()


def shutdown(record: wire.ShutdownRequest, context: Context) -> Action:
    """Handle REQUEST_SHUTDOWN (`scontrol shutdown`). No core file is written, even on request."""
    return Shutdown(context.uid, nodes=record.options == ShutdownOp.ALL)


def take_control(record: None, context: Context) -> Action:
    """Acknowledge REQUEST_CONTROL, another controller's request to step down, without acting on it.

    Raft alone decides which controller is the leader.
    """
    return Done()


def takeover(record: None, context: Context) -> Action:
    """Handle REQUEST_TAKEOVER (`scontrol takeover`)."""
    return TakeOver()


def set_debug_level(record: wire.SetDebugLevel, context: Context) -> Action:
    """Handle REQUEST_SET_DEBUG_LEVEL (`scontrol setdebug`), using the nearest FLURM log level."""
    return SetLogLevel(from_slurm_level(record.debug_level), record.debug_level)


def set_debug_flags(record: wire.SetDebugFlags, context: Context) -> Action:
    """Handle REQUEST_SET_DEBUG_FLAGS (`scontrol setdebugflags`)."""
    return SetDebugFlags(record.debug_flags_plus, record.debug_flags_minus)


def set_schedlog_level(record: wire.SetDebugLevel, context: Context) -> Action:
    """Reject REQUEST_SET_SCHEDLOG_LEVEL, as Slurm does without SlurmSchedLogFile.

    FLURM writes no such file.
    """
    return Rejected(Refusal.DISABLED)


def set_dampening_factor(record: wire.SetFsDampeningFactor, context: Context) -> Action:
    """Handle REQUEST_SET_FS_DAMPENING_FACTOR (`scontrol fsdampeningfactor`)."""
    return Show("FairShareDampeningFactor", str(record.dampening_factor))


def handle_accounting_update(record: object, context: Context) -> Action:
    """Handle ACCOUNTING_UPDATE_MSG and related messages from the accounting daemon.

    The updates in the message are not trusted, so the records that they name are reloaded from the daemon instead. The
    exception is sacctmgr's RawUsage=, which arrives in no other way.
    """
    announced = tuple(getattr(record, "update_list", ()))
    updates = {item.type: item.objects or () for item in announced}
    associations = tuple(item.id for item in updates.get(UpdateType.REMOVE_ASSOC_USAGE, ()))
    if (qos := dict(map(_parse_qos_usage, updates.get(UpdateType.UPDATE_QOS_USAGE, ())))) or associations:
        return to_job_manager(SetUsage(context.uid, associations, qos, now_s=context.now_s))
    return (
        ReadAccounts(announced)
        if context.cluster.accounting.backend == "daemon"
        else Rejected(Refusal.INVALID_ARGUMENT)
    )


def _parse_qos_usage(record: wire.DbQos | wire.DbQosWithUsage) -> tuple[int, float]:
    """Return the (QOS ID, raw usage) of a usage update."""
    if isinstance(record, wire.DbQos):
        return record.id, 0.0
    integer_part = (record.usage.usage_raw or "").partition(".")[0]
    return record.qos.id, float(integer_part[:20]) if integer_part.isdecimal() else 0.0
