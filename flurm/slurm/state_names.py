"""Formatting and parsing of the long and short names of job, node and partition states."""

from functools import lru_cache

from protocol.constants import JOB_STATE_BASE, NODE_STATE_BASE, JobState, JobStateFlag, NodeState, NodeStateFlag

_J, _JF, _N, _NF = JobState, JobStateFlag, NodeState, NodeStateFlag

_JOB_BASES = {
    _J.PENDING: ("PENDING", "PD"),
    _J.RUNNING: ("RUNNING", "R"),
    _J.SUSPENDED: ("SUSPENDED", "S"),
    _J.COMPLETE: ("COMPLETED", "CD"),
    _J.CANCELLED: ("CANCELLED", "CA"),
    _J.FAILED: ("FAILED", "F"),
    _J.TIMEOUT: ("TIMEOUT", "TO"),
    _J.NODE_FAIL: ("NODE_FAIL", "NF"),
    _J.PREEMPTED: ("PREEMPTED", "PR"),
    _J.BOOT_FAIL: ("BOOT_FAIL", "BF"),
    _J.DEADLINE: ("DEADLINE", "DL"),
    _J.OOM: ("OUT_OF_MEMORY", "OOM"),
}
_JOB_FLAGS = {
    _JF.COMPLETING: ("COMPLETING", "CG"),
    _JF.STAGE_OUT: ("STAGE_OUT", "SO"),
    _JF.CONFIGURING: ("CONFIGURING", "CF"),
    _JF.RESIZING: ("RESIZING", "RS"),
    _JF.REQUEUE: ("REQUEUED", "RQ"),
    _JF.REQUEUE_FED: ("REQUEUE_FED", "RF"),
    _JF.REQUEUE_HOLD: ("REQUEUE_HOLD", "RH"),
    _JF.SPECIAL_EXIT: ("SPECIAL_EXIT", "SE"),
    _JF.STOPPED: ("STOPPED", "ST"),
    _JF.REVOKED: ("REVOKED", "RV"),
    _JF.RESV_DEL_HOLD: ("RESV_DEL_HOLD", "RD"),
    _JF.SIGNALING: ("SIGNALING", "SI"),
    _JF.EXPEDITING: ("EXPEDITING", "PD"),
}
"""Flags that are displayed instead of the base state. The first one that is set wins."""
JOB_STATE_NAMES = (
    "PENDING,RUNNING,SUSPENDED,COMPLETED,CANCELLED,FAILED,TIMEOUT,NODE_FAIL,PREEMPTED,BOOT_FAIL,DEADLINE,"
    "OUT_OF_MEMORY,COMPLETING,CONFIGURING,RESIZING,RESV_DEL_HOLD,REQUEUED,REQUEUE_FED,REQUEUE_HOLD,REVOKED,"
    "SIGNALING,SPECIAL_EXIT,STAGE_OUT,STOPPED"
)
NODE_STATE_NAMES = (
    "unknown,down,idle,allocated,?,mixed,future,drain,drained,draining,no_respond,reserved,perfctrs,cloud,"
    "completing,powering_down,powered_down,power_down,powering_up,fail,maint,reboot,reboot^,unknown"
)


def job_base_state(state: int) -> int:
    """Return a job state without its flags."""
    return state & JOB_STATE_BASE


def format_job_state(state: int) -> str:
    """Return the long name of a job state, such as `PENDING`."""
    return _job_state_names(state)[0]


def format_job_state_compact(state: int) -> str:
    """Return the short name of a job state, such as `PD`."""
    return _job_state_names(state)[1]


@lru_cache(maxsize=256)
def _job_state_names(state: int) -> tuple[str, str]:
    """Return the (long, short) names of a job state."""
    for flag, names in _JOB_FLAGS.items():
        if state & flag:
            return names
    return (
        _JOB_BASES.get(JobState(job_base_state(state)), ("?", "?"))
        if job_base_state(state) in set(JobState)
        else ("?", "?")
    )


def parse_job_state(name: str) -> int | None:
    """Return the job state or flag with this long or short name, or None if there is none."""
    upper = name.upper()
    for table in (_JOB_BASES, _JOB_FLAGS):
        for state, names in table.items():
            if upper in names:
                return int(state)
    return None


_NODE_BASES = {
    _N.DOWN: ("DOWN", "DOWN"),
    _N.IDLE: ("IDLE", "IDLE"),
    _N.ALLOCATED: ("ALLOCATED", "ALLOC"),
    _N.ERROR: ("ERROR", "ERR"),
    _N.MIXED: ("MIXED", "MIX"),
    _N.FUTURE: ("FUTURE", "FUTR"),
    _N.UNKNOWN: ("UNKNOWN", "UNK"),
}


def with_cpu_usage(state: int, cpus_used: int, cpus: int) -> int:
    """Return a node state with its base set to MIXED or ALLOCATED according to the CPUs in use.

    The controller reports a partly used node as ALLOCATED.
    """
    base = state & NODE_STATE_BASE
    if base not in (_N.ALLOCATED, _N.MIXED, _N.IDLE) or not cpus_used:
        return state
    return (state & ~NODE_STATE_BASE) | (_N.MIXED if cpus_used < cpus else _N.ALLOCATED)


def format_node_state(state: int, *, compact: bool = False) -> str:
    """Format a node state in upper case with its most important suffix, such as `IDLE*` or `DRAINED`."""
    (name, short), suffixes = _node_state_names(state)
    return (short if compact else name) + next((suffix for flag, suffix in suffixes if state & flag), "")


Suffixes = tuple[tuple[int, str], ...]
_NO_RESPOND: Suffixes = ((_NF.NO_RESPOND, "*"),)
_POWER: Suffixes = (
    (_NF.POWERING_UP, "#"),
    (_NF.POWERING_DOWN, "%"),
    (_NF.POWERED_DOWN, "~"),
    (_NF.POWER_DOWN, "!"),
)
_REBOOT: Suffixes = ((_NF.REBOOT_ISSUED, "^"), (_NF.REBOOT_REQUESTED, "@"))
_ALL: Suffixes = ((_NF.MAINT, "$"), *_REBOOT, *_POWER, *_NO_RESPOND)
_UNKNOWN_NODE_NAMES = {
    int(flag): str(flag.name)
    for flag in (_NF.CLOUD, _NF.POWERING_UP, _NF.POWER_UP, _NF.POWERING_DOWN, _NF.POWERED_DOWN, _NF.POWER_DOWN)
}
"""The displayed state of a node in state UNKNOWN that has only this one flag."""
_CHANGING_POWER = _NF.POWERING_UP | _NF.POWERING_DOWN | _NF.POWERED_DOWN


def _node_state_names(state: int) -> tuple[tuple[str, str], Suffixes]:
    """Return a node state's (long, short) names and its possible suffixes in order of precedence."""
    base = state & NODE_STATE_BASE
    is_busy = base in (_N.ALLOCATED, _N.MIXED)
    if state & _NF.INVALID_REG:
        return ("INVAL", "INVAL"), ()
    if state & _NF.MAINT and not state & _NF.DRAIN and base != _N.DOWN and not is_busy:
        return ("MAINT", "MAINT"), _NO_RESPOND
    if state & (_NF.REBOOT_REQUESTED | _NF.REBOOT_ISSUED) and not is_busy:
        return ("REBOOT", "BOOT"), (*_REBOOT[:1], *_NO_RESPOND)
    if state & _NF.DRAIN:
        return (("DRAINING", "DRNG") if is_busy or state & _NF.COMPLETING else ("DRAINED", "DRAIN")), _ALL
    if state & _NF.FAIL:
        is_failing = is_busy or state & _NF.COMPLETING
        return (("FAILING", "FAILG") if is_failing else ("FAIL", "FAIL")), _NO_RESPOND
    if state & _NF.COMPLETING and base not in (_N.DOWN, _N.ALLOCATED):
        return ("COMPLETING", "COMP"), _ALL
    return _names_from_base_state(base, state)


def _names_from_base_state(base: int, state: int) -> tuple[tuple[str, str], Suffixes]:
    """Return the names and suffixes of a node whose base state is not overridden by a flag such as DRAIN."""
    if base == _N.UNKNOWN:
        return (_UNKNOWN_NODE_NAMES.get(state, "UNKNOWN"), "UNK"), _NO_RESPOND
    if base == _N.ALLOCATED:
        return _node_base_names(base), (*_ALL, (_NF.COMPLETING, "+"))
    if base == _N.MIXED:
        return _node_base_names(base), (*_ALL, (_NF.PLANNED, "-"))
    if base == _N.IDLE and not state & _CHANGING_POWER:
        if state & _NF.RES and not state & (_NF.POWER_DOWN | _NF.NO_RESPOND):
            return ("RESERVED", "RESV"), _ALL
        if state & _NF.BLOCKED:
            return ("BLOCKED", "BLOCK"), _ALL
        if state & _NF.PLANNED:
            return ("PLANNED", "PLND"), _ALL
    return _node_base_names(base), _ALL


def _node_base_names(base: int) -> tuple[str, str]:
    """Return the (long, short) names of a node's base state, or question marks if it is invalid."""
    return _NODE_BASES[NodeState(base)] if base in set(NodeState) else ("?", "?")


_NODE_FLAG_NAMES = (
    (_NF.CLOUD, "CLOUD"),
    (_NF.COMPLETING, "COMPLETING"),
    (_NF.DRAIN, "DRAIN"),
    (_NF.DYNAMIC_FUTURE, "DYNAMIC_FUTURE"),
    (_NF.DYNAMIC_NORM, "DYNAMIC_NORM"),
    (_NF.INVALID_REG, "INVALID_REG"),
    (_NF.FAIL, "FAIL"),
    (_NF.MAINT, "MAINTENANCE"),
    (_NF.POWER_DOWN, "POWER_DOWN"),
    (_NF.POWER_UP, "POWER_UP"),
    (_NF.POWERED_DOWN, "POWERED_DOWN"),
    (_NF.REBOOT_REQUESTED, "REBOOT_REQUESTED"),
    (_NF.REBOOT_ISSUED, "REBOOT_ISSUED"),
    (_NF.RES, "RESERVED"),
    (_NF.RESUME, "RESUME"),
    (_NF.NO_RESPOND, "NOT_RESPONDING"),
    (_NF.PLANNED, "PLANNED"),
    (_NF.BLOCKED, "BLOCKED"),
    (_NF.POWERING_UP, "POWERING_UP"),
    (_NF.POWERING_DOWN, "POWERING_DOWN"),
)


def node_flag_names(state: int) -> list[str]:
    """Return the names of all flags that are set in a node state."""
    return [name for flag, name in _NODE_FLAG_NAMES if state & flag]


def node_base_name(state: int) -> str:
    """Return the name of a node's base state, ignoring flags."""
    return _node_base_names(state & NODE_STATE_BASE)[0]


def format_node_state_complete(state: int) -> str:
    """Format a node state with all its flags, as scontrol does: `IDLE+DRAIN+NOT_RESPONDING`."""
    return "+".join([node_base_name(state), *node_flag_names(state)])


def format_partition_state(state_up: int) -> str:
    """Return the upper-case name of a partition state."""
    return {3: "UP", 1: "DOWN", 2: "DRAIN", 0: "INACTIVE"}.get(state_up, "unknown")
