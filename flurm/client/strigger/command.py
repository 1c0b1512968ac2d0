"""strigger: have a program run when something happens to a job, to nodes or to controllers; list and clear those."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from flurm.bridge import users
from flurm.client import clusters, texts
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.options import UsageError, flag, maybe, parse, takes
from protocol.constants import NO_VAL, MessageType
from protocol.field_constants import TriggerFlag
from protocol.field_constants import TriggerResource as Of
from protocol.field_constants import TriggerType as On
from protocol.hostlist import expand
from protocol.job_ids import JOB_ID
from protocol.messages import Trigger, TriggerMessage

__all__ = ["OPTIONS", "run"]

Options = Mapping[str, str | None]


class Event(NamedTuple):
    """Its letter, its bit, and what it happens to; that of a node is its job's where a job is named."""

    letter: str
    kind: On
    resource: Of = Of.NODE


_EVENTS = {
    "up": Event("u", On.UP),
    "down": Event("d", On.DOWN),
    "drained": Event("D", On.DRAINED),
    "draining": Event("", On.DRAINING),
    "resume": Event("R", On.RESUME),
    "fail": Event("F", On.FAIL),
    "idle": Event("I", On.IDLE),
    "reconfig": Event("r", On.RECONFIG),
    "time": Event("t", On.TIME, Of.JOB),
    "fini": Event("f", On.FINI, Of.JOB),
    "primary_slurmctld_failure": Event("a", On.PRI_CTLD_FAIL, Of.SLURMCTLD),
    "primary_slurmctld_resumed_operation": Event("A", On.PRI_CTLD_RES_OP, Of.SLURMCTLD),
    "primary_slurmctld_resumed_control": Event("b", On.PRI_CTLD_RES_CTRL, Of.SLURMCTLD),
    "primary_slurmctld_acct_buffer_full": Event("e", On.PRI_CTLD_ACCT_FULL, Of.SLURMCTLD),
    "backup_slurmctld_failure": Event("B", On.BU_CTLD_FAIL, Of.SLURMCTLD),
    "backup_slurmctld_resumed_operation": Event("c", On.BU_CTLD_RES_OP, Of.SLURMCTLD),
    "backup_slurmctld_assumed_control": Event("C", On.BU_CTLD_AS_CTRL, Of.SLURMCTLD),
    "primary_slurmdbd_failure": Event("g", On.PRI_DBD_FAIL, Of.SLURMDBD),
    "primary_slurmdbd_resumed_operation": Event("G", On.PRI_DBD_RES_OP, Of.SLURMDBD),
    "primary_database_failure": Event("h", On.PRI_DB_FAIL, Of.DATABASE),
    "primary_database_resumed_operation": Event("H", On.PRI_DB_RES_OP, Of.DATABASE),
    "burst_buffer": Event("", On.BURST_BUFFER, Of.OTHER),
}
OPTIONS = (
    flag("set"), flag("get"), flag("clear"), takes("id", "i"), takes("jobid", "j"), maybe("node", "n"),
    takes("offset", "o"), takes("program", "p"), takes("flags"), takes("user"), flag("noheader", "N"),
    flag("quiet", "Q"), flag("verbose", "v"), takes("clusters", "M", "clusters", "cluster"),
    *(flag(name, event.letter, name) for name, event in _EVENTS.items()),
)  # fmt: skip
_ZERO_OFFSET, _FARTHEST_S = 0x8000, 32000
_LINE = "{:>7} {:9} {:>7} {:35} {:>6} {:8} {:5} {}"


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Set a trigger, or list or clear some."""
    given, operands = parse("strigger", OPTIONS, argv)
    options = dict(given)
    if operands:
        raise UsageError(
            f"strigger: error: Unrecognized option: {operands[0]}; write node names directly after -n, without a space"
        )
    if len(modes := options.keys() & {"set", "get", "clear"}) != 1:
        raise _wrong("You must use exactly one of the following options: --set, --get or --clear")
    mode, asked = modes.pop(), _described(options)
    act = {"set": _set, "get": _get, "clear": _clear}[mode]
    try:
        act(asked, options, clusters.one("strigger", options, controller))
    except Refused as error:
        if "quiet" not in options or error.passes or mode != "clear":
            raise CommandError(f"slurm_{mode}_trigger{'s' * (mode == 'get')}: {error}") from error
    return 0


def _described(options: Options) -> Trigger:
    """What the options say, whichever of the three is done with it."""
    if "user" not in options:
        uid: int | None = NO_VAL
    elif (uid := users.uid_of(options["user"] or "")) is None:
        raise _wrong(f"Invalid user {options['user']}")
    if (options.get("flags") or "perm").lower() != "perm":
        raise _wrong(f"Invalid flags {options['flags']}")
    if abs(offset_s := _number(options, "offset", "[+-]?[0-9]{1,9}")) > _FARTHEST_S:
        raise _wrong(f"The --offset parameter must be between +/-{_FARTHEST_S}")
    if not (job_id := _number(options, "jobid", JOB_ID)) and "jobid" in options:
        raise _wrong(f"Invalid jobid {options['jobid']}")
    return Trigger(
        trigger_array_flags=int(TriggerFlag.PERM) if options.get("flags") else 0,
        trigger_array_trig_id=_number(options, "id", "[1-9][0-9]{0,8}"),
        trigger_array_res_type=int(Of.JOB) if job_id else 0,
        trigger_array_res_id=str(job_id) if job_id else None,
        trigger_array_trig_type=sum(int(event.kind) for name, event in _EVENTS.items() if name in options),
        trigger_array_offset=offset_s + _ZERO_OFFSET,
        trigger_array_user_id=uid or 0,
        trigger_array_program=options.get("program"),
    )


def _set(asked: Trigger, options: Options, controller: Callable[[], Controller]) -> None:
    resources = {event.resource for name, event in _EVENTS.items() if name in options}
    if not resources:
        raise _wrong(f"You must specify a trigger ({', '.join(f'--{name}' for name in _EVENTS)})")
    _check_program(asked.trigger_array_program)
    if asked.trigger_array_res_id and options.get("node"):
        raise _wrong("--jobid selects the nodes of the job and cannot be combined with --node")
    if not asked.trigger_array_res_id:
        if Of.JOB in resources:
            raise _wrong("You must specify a --jobid value")
        if len(resources) > 1:
            raise _wrong("node, controller and accounting events cannot be combined in one trigger")
        asked.trigger_array_res_type = int(resources.pop())
        asked.trigger_array_res_id = None if asked.trigger_array_res_type == Of.OTHER else options.get("node") or "*"
    controller().ask(MessageType.REQUEST_TRIGGER_SET, TriggerMessage([asked]))


def _check_program(line: str | None) -> None:
    if not line:
        raise _wrong("You must specify a --program value")
    if not line.startswith("/"):
        raise _wrong('The --program value must start with "/"')
    if not (path := Path(line.split()[0])).is_file():
        raise _wrong(f"Invalid --program value, {'not regular file' if path.exists() else 'file not found'}")


def _clear(asked: Trigger, options: Options, controller: Callable[[], Controller]) -> None:
    if not (asked.trigger_array_trig_id or asked.trigger_array_res_id or "user" in options):
        raise _wrong("You must specify a --id, --jobid, or --user to clear")
    if narrower := next((name for name in (*_EVENTS, "node", "program") if name in options), None):
        raise _wrong(f"--clear selects triggers only by --id, --jobid and --user, not by --{narrower}")
    controller().ask(MessageType.REQUEST_TRIGGER_CLEAR, TriggerMessage([asked]))


def _get(asked: Trigger, options: Options, controller: Callable[[], Controller]) -> None:
    told = controller().fetch(TriggerMessage, MessageType.REQUEST_TRIGGER_GET, TriggerMessage())
    found = [each for each in told.triggers if _is_meant(each, asked, options)]
    if found and "noheader" not in options:
        print(_LINE.format("TRIG_ID", "RES_TYPE", "RES_ID", "TYPE", "OFFSET", "USER", "FLAGS", "PROGRAM"))
    for each in found:
        print(_line(each))


def _is_meant(trigger: Trigger, asked: Trigger, options: Options) -> bool:
    fields = {"id": "trig_id", "jobid": "res_id", "user": "user_id", "program": "program", "offset": "offset"}
    same = (f"trigger_array_{field}" for name, field in (fields | {"flags": "flags"}).items() if name in options)
    if asked.trigger_array_trig_type & ~trigger.trigger_array_trig_type:
        return False
    if "node" in options:
        watched, named = trigger.trigger_array_res_id or "*", expand(options["node"])
        if trigger.trigger_array_res_type != Of.NODE or (
            named and watched != "*" and {*named}.isdisjoint(expand(watched))
        ):
            return False
    return all(getattr(trigger, field) == getattr(asked, field) for field in same)


def _line(trigger: Trigger) -> str:
    return _LINE.format(
        trigger.trigger_array_trig_id,
        next((each.name.lower() for each in Of if each == trigger.trigger_array_res_type), "unknown"),
        texts.or_null(trigger.trigger_array_res_id),
        ",".join(name for name, event in _EVENTS.items() if event.kind & trigger.trigger_array_trig_type) or "unknown",
        trigger.trigger_array_offset - _ZERO_OFFSET,
        texts.user_name(trigger.trigger_array_user_id),
        "PERM" if trigger.trigger_array_flags & TriggerFlag.PERM else "",
        trigger.trigger_array_program,
    )


def _number(options: Options, name: str, shape: str) -> int:
    """0 where it is not given."""
    if name in options and not re.fullmatch(shape, options[name] or ""):
        raise _wrong(f"Invalid {name} {options[name]}")
    return int(options.get(name) or 0)


def _wrong(text: str) -> CommandError:
    return CommandError(f"strigger: error: {text}")
