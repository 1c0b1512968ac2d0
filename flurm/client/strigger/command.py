"""strigger: set, list and clear triggers, which run a program on a job, node or controller event."""

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from flurm.client import cluster_selection, formatting
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.options import UsageError, flag, optional_arg, parse, with_arg
from flurm.slurm import name_service
from protocol.constants import NO_VAL, MessageType
from protocol.field_constants import TriggerFlag, TriggerResource, TriggerType
from protocol.hostlist import expand
from protocol.job_ids import JOB_ID_PATTERN
from protocol.messages.srun import Trigger, TriggerMessage

Options = Mapping[str, str | None]


class TriggerEvent(NamedTuple):
    """An strigger event's short option, type bit and resource type.

    With --jobid, node events apply to the job.
    """

    letter: str
    kind: TriggerType
    resource: TriggerResource = TriggerResource.NODE


_EVENTS = {
    "up": TriggerEvent("u", TriggerType.UP),
    "down": TriggerEvent("d", TriggerType.DOWN),
    "drained": TriggerEvent("D", TriggerType.DRAINED),
    "draining": TriggerEvent("", TriggerType.DRAINING),
    "resume": TriggerEvent("R", TriggerType.RESUME),
    "fail": TriggerEvent("F", TriggerType.FAIL),
    "idle": TriggerEvent("I", TriggerType.IDLE),
    "reconfig": TriggerEvent("r", TriggerType.RECONFIG),
    "time": TriggerEvent("t", TriggerType.TIME, TriggerResource.JOB),
    "fini": TriggerEvent("f", TriggerType.FINI, TriggerResource.JOB),
    "primary_slurmctld_failure": TriggerEvent("a", TriggerType.PRI_CTLD_FAIL, TriggerResource.SLURMCTLD),
    "primary_slurmctld_resumed_operation": TriggerEvent("A", TriggerType.PRI_CTLD_RES_OP, TriggerResource.SLURMCTLD),
    "primary_slurmctld_resumed_control": TriggerEvent("b", TriggerType.PRI_CTLD_RES_CTRL, TriggerResource.SLURMCTLD),
    "primary_slurmctld_acct_buffer_full": TriggerEvent("e", TriggerType.PRI_CTLD_ACCT_FULL, TriggerResource.SLURMCTLD),
    "backup_slurmctld_failure": TriggerEvent("B", TriggerType.BU_CTLD_FAIL, TriggerResource.SLURMCTLD),
    "backup_slurmctld_resumed_operation": TriggerEvent("c", TriggerType.BU_CTLD_RES_OP, TriggerResource.SLURMCTLD),
    "backup_slurmctld_assumed_control": TriggerEvent("C", TriggerType.BU_CTLD_AS_CTRL, TriggerResource.SLURMCTLD),
    "primary_slurmdbd_failure": TriggerEvent("g", TriggerType.PRI_DBD_FAIL, TriggerResource.SLURMDBD),
    "primary_slurmdbd_resumed_operation": TriggerEvent("G", TriggerType.PRI_DBD_RES_OP, TriggerResource.SLURMDBD),
    "primary_database_failure": TriggerEvent("h", TriggerType.PRI_DB_FAIL, TriggerResource.DATABASE),
    "primary_database_resumed_operation": TriggerEvent("H", TriggerType.PRI_DB_RES_OP, TriggerResource.DATABASE),
    "burst_buffer": TriggerEvent("", TriggerType.BURST_BUFFER, TriggerResource.OTHER),
}
OPTIONS = (
    flag("set"), flag("get"), flag("clear"), with_arg("id", "i"), with_arg("jobid", "j"), optional_arg("node", "n"),
    with_arg("offset", "o"), with_arg("program", "p"), with_arg("flags"), with_arg("user"), flag("noheader", "N"),
    flag("quiet", "Q"), flag("verbose", "v"), with_arg("clusters", "M", "clusters", "cluster"),
    *(flag(name, event.letter, name) for name, event in _EVENTS.items()),
)  # fmt: skip
_ZERO_OFFSET, _MAX_OFFSET_S = 0x8000, 32000
_ROW_FORMAT = "{:>7} {:9} {:>7} {:35} {:>6} {:8} {:5} {}"


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Set, list or clear triggers, and return the exit status."""
    parsed, operands = parse("strigger", OPTIONS, argv)
    options = dict(parsed)
    if operands:
        raise UsageError(
            f"strigger: error: Unrecognized option: {operands[0]}; write node names directly after -n, without a space"
        )
    if len(modes := options.keys() & {"set", "get", "clear"}) != 1:
        raise _make_error("You must use exactly one of the following options: --set, --get or --clear")
    mode, request = modes.pop(), _trigger_from_options(options)
    handler = {"set": _set_trigger, "get": _list_triggers, "clear": _clear_triggers}[mode]
    try:
        handler(request, options, cluster_selection.single_cluster("strigger", options, controller))
    except RpcError as error:
        if "quiet" not in options or error.is_transient or mode != "clear":
            function = "slurm_get_triggers" if mode == "get" else f"slurm_{mode}_trigger"
            raise CommandError(f"{function}: {error}") from error
    return 0


def _trigger_from_options(options: Options) -> Trigger:
    """Build the trigger record that the options describe, for --set, --get or --clear."""
    if "user" not in options:
        uid: int | None = NO_VAL
    elif (uid := name_service.uid_of(options["user"] or "")) is None:
        raise _make_error(f"Invalid user {options['user']}")
    if (options.get("flags") or "perm").lower() != "perm":
        raise _make_error(f"Invalid flags {options['flags']}")
    if abs(offset_s := _int_option(options, "offset", "[+-]?[0-9]{1,9}")) > _MAX_OFFSET_S:
        raise _make_error(f"The --offset parameter must be between +/-{_MAX_OFFSET_S}")
    if not (job_id := _int_option(options, "jobid", JOB_ID_PATTERN)) and "jobid" in options:
        raise _make_error(f"Invalid jobid {options['jobid']}")
    return Trigger(
        trigger_array_flags=int(TriggerFlag.PERM) if options.get("flags") else 0,
        trigger_array_trig_id=_int_option(options, "id", "[1-9][0-9]{0,8}"),
        trigger_array_res_type=int(TriggerResource.JOB) if job_id else 0,
        trigger_array_res_id=str(job_id) if job_id else None,
        trigger_array_trig_type=sum(int(event.kind) for name, event in _EVENTS.items() if name in options),
        trigger_array_offset=offset_s + _ZERO_OFFSET,
        trigger_array_user_id=uid or 0,
        trigger_array_program=options.get("program"),
    )


def _set_trigger(request: Trigger, options: Options, controller: Callable[[], ControllerClient]) -> None:
    """Run `strigger --set`: validate the trigger, fill in what it watches and register it."""
    resources = {event.resource for name, event in _EVENTS.items() if name in options}
    if not resources:
        raise _make_error(f"You must specify a trigger ({', '.join(f'--{name}' for name in _EVENTS)})")
    _check_program(request.trigger_array_program)
    if request.trigger_array_res_id and options.get("node"):
        raise _make_error("--jobid selects the nodes of the job and cannot be combined with --node")
    if not request.trigger_array_res_id:
        if TriggerResource.JOB in resources:
            raise _make_error("You must specify a --jobid value")
        if len(resources) > 1:
            raise _make_error("node, controller and accounting events cannot be combined in one trigger")
        request.trigger_array_res_type = int(resources.pop())
        request.trigger_array_res_id = (
            None if request.trigger_array_res_type == TriggerResource.OTHER else options.get("node") or "*"
        )
    controller().request(MessageType.REQUEST_TRIGGER_SET, TriggerMessage([request]))


def _check_program(line: str | None) -> None:
    """Raise CommandError unless strigger's --program starts with the absolute path of a regular file."""
    if not line:
        raise _make_error("You must specify a --program value")
    if not line.startswith("/"):
        raise _make_error('The --program value must start with "/"')
    if not (path := Path(line.split()[0])).is_file():
        raise _make_error(f"Invalid --program value, {'not regular file' if path.exists() else 'file not found'}")


def _clear_triggers(request: Trigger, options: Options, controller: Callable[[], ControllerClient]) -> None:
    """Run `strigger --clear`, which deletes the triggers selected by --id, --jobid or --user."""
    if not (request.trigger_array_trig_id or request.trigger_array_res_id or "user" in options):
        raise _make_error("You must specify a --id, --jobid, or --user to clear")
    if unsupported_filter := next((name for name in (*_EVENTS, "node", "program") if name in options), None):
        raise _make_error(f"--clear selects triggers only by --id, --jobid and --user, not by --{unsupported_filter}")
    controller().request(MessageType.REQUEST_TRIGGER_CLEAR, TriggerMessage([request]))


def _list_triggers(request: Trigger, options: Options, controller: Callable[[], ControllerClient]) -> None:
    """Run `strigger --get`: print the triggers that match the filters in `request` and `options`."""
    response = controller().fetch(TriggerMessage, MessageType.REQUEST_TRIGGER_GET, TriggerMessage())
    matches = [trigger for trigger in response.triggers if _matches_filters(trigger, request, options)]
    if matches and "noheader" not in options:
        print(_ROW_FORMAT.format("TRIG_ID", "RES_TYPE", "RES_ID", "TYPE", "OFFSET", "USER", "FLAGS", "PROGRAM"))
    for trigger in matches:
        print(_format_trigger(trigger))


def _matches_filters(trigger: Trigger, request: Trigger, options: Options) -> bool:
    """Return whether `trigger` passes the `strigger --get` options, parsed into `request`."""
    fields = {"id": "trig_id", "jobid": "res_id", "user": "user_id", "program": "program", "offset": "offset"}
    compared = (f"trigger_array_{field}" for name, field in (fields | {"flags": "flags"}).items() if name in options)
    if request.trigger_array_trig_type & ~trigger.trigger_array_trig_type:
        return False
    if "node" in options:
        watched, nodes = trigger.trigger_array_res_id or "*", expand(options["node"])
        if trigger.trigger_array_res_type != TriggerResource.NODE or (
            nodes and watched != "*" and {*nodes}.isdisjoint(expand(watched))
        ):
            return False
    return all(getattr(trigger, field) == getattr(request, field) for field in compared)


def _format_trigger(trigger: Trigger) -> str:
    """Format a trigger as a row of the `strigger --get` table."""
    return _ROW_FORMAT.format(
        trigger.trigger_array_trig_id,
        next(
            (resource.name.lower() for resource in TriggerResource if resource == trigger.trigger_array_res_type),
            "unknown",
        ),
        formatting.or_null(trigger.trigger_array_res_id),
        ",".join(name for name, event in _EVENTS.items() if event.kind & trigger.trigger_array_trig_type) or "unknown",
        trigger.trigger_array_offset - _ZERO_OFFSET,
        formatting.user_name(trigger.trigger_array_user_id),
        "PERM" if trigger.trigger_array_flags & TriggerFlag.PERM else "",
        trigger.trigger_array_program,
    )


def _int_option(options: Options, name: str, pattern: str) -> int:
    """Return an option that must match `pattern` as an integer, or 0 if it is absent."""
    if name in options and not re.fullmatch(pattern, options[name] or ""):
        raise _make_error(f"Invalid {name} {options[name]}")
    return int(options.get(name) or 0)


def _make_error(text: str) -> CommandError:
    """Build a fatal error with the prefix `strigger: error: `."""
    return CommandError(f"strigger: error: {text}")
