"""The audit trail: every command that somebody gives in his own name, but for starting work."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from flurm.accounting.reports import Deed, Own, Report
from flurm.core import commands as c
from flurm.core.effects import CrontabSet, Rejected, Reply, Results
from flurm.core.records.encoding import plain
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Registry
from flurm.core.watching import Change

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
_UNSAID = {"uids", "is_new", "is_his"}
"""What the controller has added to a command, at any depth."""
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
        named = (getattr(command, name, None) for name in _TARGETS)
        uid, target = command.user_id, ".".join(_name(each) for each in named if each is not None)
        told = _NO_DETAILS | {"priority"} if _holds_or_releases(command) else _NO_DETAILS
        details = _pairs({name: value for name, value in plain(command).items() if name not in told})
    outcome = _outcome(change.outcome.reply)
    yield Own.DEED, Deed(command.now_s, uid, command.origin, _action(command), target, details[:MOST_DETAILS], outcome)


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
    return " ".join(_pairs(each) if isinstance(each, dict) else f"{name}={_name(each)}" for name, each in said.items())


def _outcome(reply: Reply) -> str:
    reply = reply.refusal or reply if isinstance(reply, CrontabSet) else reply
    parts = reply.results if isinstance(reply, Results) else [reply] if isinstance(reply, Rejected) else []
    return (
        ", ".join(sorted({each.code.name.lower().replace("_", " ") if each.code else "done" for each in parts}))
        or "done"
    )
