"""Handlers for strigger's RPCs.

A request carries one trigger. Offsets are sent with 0x8000 added so that they can be negative. The caller's identity
always comes from the credential, never from the record.
"""

import re

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.jobs.job_desc import MAX_PATH_LEN
from flurm.core.commands import ClearTriggers, ControllerEvent, SetTrigger
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.triggers import Trigger, TriggerResource
from flurm.core.scripts.triggers import armed_triggers
from flurm.core.select.node_names import expansion_work
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.field_constants import TriggerFlag

_OFFSET_BIAS = 0x8000
TRIGGER_DIRECTORY = "/etc/flurm/triggers"
"""The only programs that triggers may run on controllers that hold the CA key. Root on any host can set a trigger."""
_MAX_NODE_LIST_LENGTH = 16 * 1024


def set_trigger(record: wire.TriggerMessage, context: Context) -> Action:
    """Handle REQUEST_TRIGGER_SET (`strigger --set`)."""
    if context.config.disable_triggers:
        return Rejected(Refusal.DISABLED)
    requested = _first_trigger(record)
    if requested is None:
        return Rejected(Refusal.INVALID_ARGUMENT)
    if (
        len(requested.trigger_array_program or "") > MAX_PATH_LEN
        or len(requested.trigger_array_res_id or "") > _MAX_NODE_LIST_LENGTH
    ):
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    if context.config.host_role is not None and not _is_installed(requested.trigger_array_program or ""):
        return Rejected(Refusal.ACCESS_DENIED, f"trigger programs must be in {TRIGGER_DIRECTORY} on the controllers")
    # The list is expanded whenever triggers are checked, so it may not be much larger than the cluster.
    nodes = requested.trigger_array_res_id or ""
    if expansion_work(nodes) > len(nodes) + 4 * len(context.cluster.nodes):
        return Rejected(Refusal.INVALID_NODE_NAME)
    return to_job_manager(
        SetTrigger(now_s=context.now_s, user_id=context.uid, trigger=trigger_from_wire(requested, context.uid))
    )


def _is_installed(command: str) -> bool:
    return re.match(rf"{TRIGGER_DIRECTORY}/\w[\w.-]*( |\Z)", command) is not None


def trigger_from_wire(requested: wire.Trigger, user_id: int) -> Trigger:
    """Convert a wire trigger to a core record that belongs to `user_id` and has no ID yet."""
    return Trigger(
        id=0,
        resource=requested.trigger_array_res_type,
        kind=requested.trigger_array_trig_type,
        program=requested.trigger_array_program or "",
        user_id=user_id,
        resource_id=requested.trigger_array_res_id,
        offset_s=requested.trigger_array_offset - _OFFSET_BIAS,
        permanent=bool(requested.trigger_array_flags & TriggerFlag.PERM),
        control=requested.trigger_array_control_inx,
    )


def clear_triggers(record: wire.TriggerMessage, context: Context) -> Action:
    """Handle REQUEST_TRIGGER_CLEAR (`strigger --clear` with --id, --jobid or --user)."""
    requested = _first_trigger(record)
    if requested is None:
        return Rejected(Refusal.NO_SUCH_PROCESS)
    job = requested.trigger_array_res_id if requested.trigger_array_res_type == TriggerResource.JOB else None
    return to_job_manager(
        ClearTriggers(
            now_s=context.now_s,
            user_id=context.uid,
            id=requested.trigger_array_trig_id or None,
            job_id=int(job) if job and job.isdecimal() and len(job) <= 10 and int(job) else None,
            owner=None if requested.trigger_array_user_id == NO_VAL else requested.trigger_array_user_id,
        )
    )


def pull_trigger(record: wire.TriggerMessage, context: Context) -> Action:
    """Handle REQUEST_TRIGGER_PULL, with which a daemon reports an event that may fire triggers."""
    requested = _first_trigger(record)
    if requested is None:
        return Rejected(Refusal.NO_SUCH_PROCESS)
    return to_job_manager(ControllerEvent(now_s=context.now_s, kinds=requested.trigger_array_trig_type))


def _first_trigger(record: wire.TriggerMessage) -> wire.Trigger | None:
    return record.triggers[0] if record.triggers else None


def get_triggers(record: None, context: Context) -> RpcResponse:
    """Handle REQUEST_TRIGGER_GET: list all armed triggers. strigger filters the list itself."""
    return MessageType.RESPONSE_TRIGGER_GET, wire.TriggerMessage(
        [_trigger_to_wire(trigger) for trigger in armed_triggers(context.cluster)]
    )


def _trigger_to_wire(trigger: Trigger) -> wire.Trigger:
    """Convert a stored trigger to the record that `strigger --get` lists."""
    return wire.Trigger(
        trigger_array_flags=int(TriggerFlag.PERM) if trigger.permanent else 0,
        trigger_array_trig_id=trigger.id,
        trigger_array_res_type=trigger.resource,
        trigger_array_res_id=trigger.resource_id,
        trigger_array_trig_type=trigger.kind,
        trigger_array_control_inx=trigger.control,
        trigger_array_offset=(trigger.offset_s + _OFFSET_BIAS) & 0xFFFF,
        trigger_array_user_id=trigger.user_id,
        trigger_array_program=trigger.program,
    )
