"""The audit trail: a record of every command issued by a user, except those that start work."""

from collections.abc import Iterator
from datetime import UTC, datetime
from enum import IntFlag
from typing import Any

from flurm.accounting.event_types import AccountingEvent, AuditRecord, FlurmEventType
from flurm.core import commands as c
from flurm.core.change_set import ChangeSet
from flurm.core.effects import CrontabSet, Rejected, Reply, ReservationCreated, Results
from flurm.core.records.encoding import to_builtins
from flurm.core.records.enums import PartitionState
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Registry
from flurm.core.records.triggers import Trigger, TriggerKind, TriggerResource
from protocol.constants import DebugFlag
from protocol.personal_credentials import ID_LENGTH

ACTIONS: dict[type, str] = {
    c.KillJob: "cancel job", c.KillJobs: "cancel job", c.UpdateJob: "update job", c.RequeueJob: "requeue job",
    c.TopJobs: "top job", c.KillStep: "cancel step", c.UpdateStep: "update step",
    c.UpdateNode: "update node", c.CreateNodes: "create node", c.DeleteNodes: "delete node",
    c.RebootNodes: "reboot node", c.CreatePartition: "create partition", c.UpdatePartition: "update partition",
    c.DeletePartition: "delete partition", c.SetTrigger: "set trigger", c.ClearTriggers: "clear trigger",
    c.CreateJoinToken: "create token", c.RevokeJoinToken: "revoke token", c.CloseQueue: "drain cluster",
    c.OpenQueue: "resume cluster", c.AuditAdminRequest: "order", c.Configure: "configure", c.SuspendJob: "suspend job",
    c.SetReservation: "update reservation", c.DeleteReservation: "delete reservation", c.SetUsage: "set usage",
    c.SetCrontab: "set crontab", c.RevokeLogin: "log out", c.SetSuspendExclusions: "keep powered",
    c.RotateKeys: "rotate keys", c.SetQuota: "set quota", c.AddDestination: "add destination",
    c.RemoveDestination: "remove destination", c.ProbeDestination: "test destination",
    c.IssueLoginCode: "issue code", c.RedeemLoginCode: "log in", c.RevokeCredentials: "revoke credential",
    c.AddUser: "add user", c.RemoveUser: "remove user", c.RemoveData: "remove data",
    c.PauseJob: "pause job", c.ContinueJob: "continue job", c.DrainNodes: "drain node",
}  # fmt: skip
_TARGET_FIELDS = ("target", "targets", "job_id", "step_id", "names", "name", "nodes", "partition", "id")
_OMITTED_FIELDS = {
    "type",
    "now_s",
    "request_id",
    "origin",
    "user_id",
    "text",
    "entries",
    "blobs",
    "strict",
    *_TARGET_FIELDS,
}
_INTERNAL_FIELDS = {"uids", "is_new", "is_his", "utc_offset_s", "node_mask"}
"""The stored names of fields that the controller adds to a command. They are omitted at any nesting depth."""
_TIMESTAMP_FIELDS = {"begin_s", "deadline_s", "start_s", "end_s", "made_s", "expires_s"}
MAX_DETAILS_LENGTH = 1000


def audit_events(change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield one audit record if the command is audited, otherwise nothing."""
    command: Any = change.command
    if type(command) not in ACTIONS:
        return
    if isinstance(command, c.Configure):
        uid, target, details = command.settings.slurm_user_id, command.settings.cluster_name, ""
        if (revision := command.revision) is not None:
            uid, details = revision.user_id, f"revision {revision.number} by {revision.author}: {revision.summary}"
    elif isinstance(command, c.SetUsage):
        uid, (target, details) = command.user_id, _describe_set_usage(command, change.before.registry)
    else:
        target, values = _describe_command(command, change.outcome.reply)
        uid, details = command.user_id, _format_details(values)
    outcome = _format_outcome(change.outcome.reply)
    yield (
        FlurmEventType.AUDIT,
        AuditRecord(
            command.now_s, uid, command.origin, _action_name(command), target, details[:MAX_DETAILS_LENGTH], outcome
        ),
    )


def _describe_command(command: Any, reply: Reply) -> tuple[str, dict[str, Any]]:
    """Return a command's target and detail fields for the audit trail."""
    target, values = _default_description(command)
    match command:
        case c.SetReservation() if isinstance(reply, ReservationCreated):
            target = reply.name
        case c.CreatePartition(partition=Partition() as new):
            values = {name: item for name, item in to_builtins(new).items() if name != "name"}
            values |= {"state": PartitionState(new.state).name} if "state" in values else {}
        case c.UpdatePartition() if command.state is not None:
            values["state"] = PartitionState(command.state).name
        case c.SetTrigger(trigger=trigger):
            return _describe_trigger(trigger)
        case c.ClearTriggers():
            return _format_trigger_filters(command), {}
        case c.RotateKeys(rotation=rotation, recipients=recipients):
            return "", {"ca": rotation.replaces_ca, "hosts": tuple(host.id for host in recipients)}
        case c.SetQuota():
            changes = {name: "unset" if amount is None else str(amount) for name, amount in command.amounts.items()}
            return f"{command.scope} {command.name}".strip(), changes
        case c.AddDestination(destination=destination):
            return destination.name, {"service": destination.service, "host": destination.origin}
        case c.IssueLoginCode(code=code):
            return command.digest[:ID_LENGTH], {"user": code.user_name}
        case c.RedeemLoginCode():
            return command.digest[:ID_LENGTH], {"code": command.code_digest[:ID_LENGTH], "computer": command.label}
        case c.RevokeCredentials():
            return ",".join(digest[:ID_LENGTH] for digest in command.digests), {}
        case c.AddUser():
            return command.name, {"ssh_keys": len(command.ssh_keys)}
        case c.SetCrontab():
            return _format_uid(command.owner), {"entries": len(command.entries)}
        case c.SetSuspendExclusions():
            return _format_value(command.values), {"what": command.kind}
        case c.AuditAdminRequest(name="Show", details={"key": key, "text": text}):
            return str(key), {"value": text}
        case c.AuditAdminRequest(name="SetDebugFlags"):
            values = {name: _format_flags(DebugFlag, bits) for name, bits in values.get("details", {}).items() if bits}
    return target, values


def _default_description(command: Any) -> tuple[str, dict[str, Any]]:
    """Split a command into its audit trail target and its other fields, keyed by serialized name."""
    targets = (getattr(command, name, None) for name in _TARGET_FIELDS)
    target = ".".join(_format_value(item) for item in targets if item is not None)
    omitted = _OMITTED_FIELDS | {"priority"} if _is_hold_or_release(command) else _OMITTED_FIELDS
    values = {name: value for name, value in to_builtins(command).items() if name not in omitted}
    return target, values


def _describe_trigger(trigger: Trigger) -> tuple[str, dict[str, Any]]:
    """Return the audit trail's target and detail fields for a new strigger trigger."""
    resource = next((item.name for item in TriggerResource if item == trigger.resource), trigger.resource)
    details = {
        name: item for name, item in to_builtins(trigger).items() if name not in (*_OMITTED_FIELDS, "resource_id")
    }
    return trigger.resource_id or "", details | {
        "resource": resource,
        "kind": _format_flags(TriggerKind, trigger.kind),
    }


def _format_trigger_filters(command: c.ClearTriggers) -> str:
    """Format the trigger id, job and owner that select the triggers to clear."""
    filters = (
        command.id and f"trigger {command.id}",
        command.job_id,
        command.owner is not None and _format_uid(command.owner),
    )
    return _format_value(tuple(filter(None, filters)))


def _format_uid(uid: int) -> str:
    """Format a uid numerically, because applying a command must not block on the name service."""
    return f"uid {uid}"


def _format_flags(kind: type[IntFlag], bits: int) -> str:
    """Format a mask as comma-separated names of `kind`'s flags, or as a number if none matches."""
    return _format_value(tuple(flag for flag in kind if flag & bits)) or str(bits)


def _describe_set_usage(command: c.SetUsage, registry: Registry) -> tuple[str, str]:
    """Return the audit `(target, details)` of a usage reset, with association and QOS ids resolved to names."""
    assoc_names = {row.id: "/".join(filter(None, (row.account, row.user))) for row in registry.associations.values()}
    qos_names = {row.id: row.name for row in registry.qos.values()}
    names = [*(assoc_names.get(i, i) for i in command.associations), *(qos_names.get(i, i) for i in command.qos)]
    values = ["RawUsage=0"] if command.associations else []
    values += [f"QOS RawUsage={seconds:.0f}" for seconds in command.qos.values()]
    return _format_value(tuple(names)), " ".join(dict.fromkeys(values))


def _is_hold_or_release(command: Any) -> bool:
    """Return whether a command is a job update that holds (priority 0) or releases the job."""
    return isinstance(command, c.UpdateJob) and command.priority in (0, UNLIMITED)


def _action_name(command: Any) -> str:
    """Return the audit trail's name for a command, such as `hold job`."""
    if _is_hold_or_release(command):
        return "release job" if command.priority else "hold job"
    if getattr(command, "resumes", False) or getattr(command, "is_new", False):
        return "resume job" if isinstance(command, c.SuspendJob) else "create reservation"
    if isinstance(command, c.AuditAdminRequest) and command.name == "OpenID":
        return "log in"
    action = ACTIONS[type(command)]
    return action if getattr(command, "signal", 9) == 9 else action.replace("cancel", "signal")


def _format_value(value: Any) -> str:
    """Format a value by its `name` if it has one, and a tuple as a comma-separated list."""
    return ",".join(map(_format_value, value)) if isinstance(value, tuple) else str(getattr(value, "name", value))


def _format_details(values: dict[str, Any]) -> str:
    """Flatten an audited command's nested fields into space-separated `name=value` pairs.

    Fields that the controller added to the command are omitted.
    """
    visible = {name: value for name, value in values.items() if name not in _INTERNAL_FIELDS}
    return " ".join(
        _format_details(value) if isinstance(value, dict) else _format_field(name, value)
        for name, value in visible.items()
    )


def _format_field(name: str, value: Any) -> str:
    """Format `name=value`, showing timestamps in ISO format and unlimited values as UNLIMITED."""
    if name in _TIMESTAMP_FIELDS and value and 0 < value < UNLIMITED:
        return f"{name.removesuffix('_s')}={datetime.fromtimestamp(value, UTC):%Y-%m-%dT%H:%M:%SZ}"
    return f"{name}={'UNLIMITED' if value == UNLIMITED else _format_value(value)}"


def _format_outcome(reply: Reply) -> str:
    """Summarize a command's reply for the audit trail as `done` or its distinct results' names."""
    reply = reply.refusal or reply if isinstance(reply, CrontabSet) else reply
    results = reply.results if isinstance(reply, Results) else [reply] if isinstance(reply, Rejected) else []
    return (
        ", ".join(sorted({result.code.name.lower().replace("_", " ") if result.code else "done" for result in results}))
        or "done"
    )
