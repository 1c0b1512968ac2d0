"""The audit trail: every command that somebody gives in his own name, but for starting work."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from enum import IntFlag
from typing import Any

from flurm.accounting.reports import Deed, Own, Report
from flurm.core import commands as c
from flurm.core.effects import CrontabSet, Rejected, Reply, Reserved, Results
from flurm.core.records.encoding import plain
from flurm.core.records.enums import PartitionState
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Registry
from flurm.core.records.triggers import TriggerKind, TriggerResource
from flurm.core.watching import Change
from protocol.constants import DebugFlag

__all__ = ["ACTIONS", "of"]

ACTIONS: dict[type, str] = {
    c.KillJob: "cancel job", c.KillJobs: "cancel job", c.UpdateJob: "update job", c.RequeueJob: "requeue job",
    c.TopJobs: "top job", c.KillStep: "cancel step", c.UpdateStep: "update step",
    c.UpdateNode: "update node", c.CreateNodes: "create node", c.DeleteNodes: "delete node",
    c.RebootNodes: "reboot node", c.CreatePartition: "create partition", c.UpdatePartition: "update partition",
    c.DeletePartition: "delete partition", c.SetTrigger: "set trigger", c.ClearTriggers: "clear trigger",
    c.CreateJoinToken: "create token", c.RevokeJoinToken: "revoke token", c.CloseQueue: "drain cluster",
    c.OpenQueue: "resume cluster", c.Ordered: "order", c.Configure: "configure", c.SuspendJob: "suspend job",
    c.Reserve: "update reservation", c.Unreserve: "delete reservation", c.SetUsage: "set usage",
    c.SetCrontab: "set crontab", c.EndLogin: "log out", c.KeepPowered: "keep powered",
}  # fmt: skip
_TARGETS = ("target", "targets", "job_id", "step_id", "names", "name", "nodes", "partition", "id")
_NO_DETAILS = {"type", "now_s", "request_id", "origin", "user_id", "text", "entries", "blobs", "strict", *_TARGETS}
_UNSAID = {"uids", "is_new", "is_his", "utc_offset_s", "node_mask"}
"""What the controller has added to a command, at any depth."""
_MOMENTS = {"begin_s", "deadline_s", "start_s", "end_s", "made_s", "expires_s"}
MOST_DETAILS = 1000


def of(change: Change) -> Iterator[Report]:
    """One line, or none."""
    command: Any = change.command
    if type(command) not in ACTIONS:
        return
    if isinstance(command, c.Configure):
        uid, target, details = command.settings.slurm_user_id, command.settings.cluster_name, ""
    elif isinstance(command, c.SetUsage):
        uid, (target, details) = command.user_id, _usage(command, change.before.registry)
    else:
        target, values = _in_words(command, change.outcome.reply)
        uid, details = command.user_id, _pairs(values)
    outcome = _outcome(change.outcome.reply)
    yield Own.DEED, Deed(command.now_s, uid, command.origin, _action(command), target, details[:MOST_DETAILS], outcome)


def _in_words(command: Any, reply: Reply) -> tuple[str, dict[str, Any]]:
    """What a command is about, and what it says of that."""
    named = (getattr(command, name, None) for name in _TARGETS)
    target = ".".join(_name(each) for each in named if each is not None)
    told = _NO_DETAILS | {"priority"} if _holds_or_releases(command) else _NO_DETAILS
    values = {name: value for name, value in plain(command).items() if name not in told}
    match command:
        case c.Reserve() if isinstance(reply, Reserved):
            target = reply.name
        case c.CreatePartition(partition=Partition() as new):
            values = {name: each for name, each in plain(new).items() if name != "name"}
            values |= {"state": PartitionState(new.state).name} if "state" in values else {}
        case c.UpdatePartition() if command.state is not None:
            values["state"] = PartitionState(command.state).name
        case c.SetTrigger(trigger=trigger):
            resource = next((each.name for each in TriggerResource if each == trigger.resource), trigger.resource)
            given = {name: each for name, each in plain(trigger).items() if name not in (*_NO_DETAILS, "resource_id")}
            return trigger.resource_id or "", given | {"resource": resource, "kind": _flags(TriggerKind, trigger.kind)}
        case c.ClearTriggers():
            named_by = (
                command.id and f"trigger {command.id}",
                command.job_id,
                command.owner is not None and _user(command.owner),
            )
            return _name(tuple(filter(None, named_by))), {}
        case c.SetCrontab():
            return _user(command.owner), {"entries": len(command.entries)}
        case c.KeepPowered():
            return _name(command.words), {"what": command.what}
        case c.Ordered(name="Show", details={"key": key, "text": text}):
            return str(key), {"value": text}
        case c.Ordered(name="SetDebugFlags"):
            values = {name: _flags(DebugFlag, bits) for name, bits in values.get("details", {}).items() if bits}
    return target, values


def _user(uid: int) -> str:
    """Not by name: this runs while a command is applied, which must not wait for a name service."""
    return f"uid {uid}"


def _flags(kind: type[IntFlag], bits: int) -> str:
    return _name(tuple(each for each in kind if each & bits)) or str(bits)


def _usage(command: c.SetUsage, registry: Registry) -> tuple[str, str]:
    """Whose usage is set, and to what: the command has only ids."""
    places = {each.id: "/".join(filter(None, (each.account, each.user))) for each in registry.associations.values()}
    kinds = {each.id: each.name for each in registry.qos.values()}
    names = [*(places.get(i, i) for i in command.associations), *(kinds.get(i, i) for i in command.qos)]
    values = ["RawUsage=0"] if command.associations else []
    values += [f"QOS RawUsage={seconds:.0f}" for seconds in command.qos.values()]
    return _name(tuple(names)), " ".join(dict.fromkeys(values))


def _holds_or_releases(command: Any) -> bool:
    return isinstance(command, c.UpdateJob) and command.priority in (0, UNLIMITED)


def _action(command: Any) -> str:
    if _holds_or_releases(command):
        return "release job" if command.priority else "hold job"
    if getattr(command, "resumes", False) or getattr(command, "is_new", False):
        return "resume job" if isinstance(command, c.SuspendJob) else "create reservation"
    action = ACTIONS[type(command)]
    return action if getattr(command, "signal", 9) == 9 else action.replace("cancel", "signal")


def _name(thing: Any) -> str:
    return ",".join(map(_name, thing)) if isinstance(thing, tuple) else str(getattr(thing, "name", thing))


def _pairs(values: dict[str, Any]) -> str:
    said = {name: each for name, each in values.items() if name not in _UNSAID}
    return " ".join(_pairs(each) if isinstance(each, dict) else _pair(name, each) for name, each in said.items())


def _pair(name: str, value: Any) -> str:
    if name in _MOMENTS and value and 0 < value < UNLIMITED:
        return f"{name.removesuffix('_s')}={datetime.fromtimestamp(value, UTC):%Y-%m-%dT%H:%M:%SZ}"
    return f"{name}={'UNLIMITED' if value == UNLIMITED else _name(value)}"


def _outcome(reply: Reply) -> str:
    reply = reply.refusal or reply if isinstance(reply, CrontabSet) else reply
    parts = reply.results if isinstance(reply, Results) else [reply] if isinstance(reply, Rejected) else []
    return (
        ", ".join(sorted({each.code.name.lower().replace("_", " ") if each.code else "done" for each in parts}))
        or "done"
    )
