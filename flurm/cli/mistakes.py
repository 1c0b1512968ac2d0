"""What `flurm` says about a command that it does not have, and about a fault of its own."""

from __future__ import annotations

import difflib
import re
import sys
from collections.abc import Iterable

import click

from flurm.os_errors import NO_THREAD

__all__ = ["fault_in_words", "tell_of_fault", "with_suggestion"]

_UNKNOWN = re.compile(r"No such command '(.*?)'\.", re.S)
_ELSEWHERE = {"ls": "queue", "ps": "queue", "jobs": "queue", "kill": "cancel", "rm": "cancel", "log": "logs"}
"""What other programs call it."""
_RECONFIGURE = "To reload the configuration, run `flurm scontrol reconfigure`."
_DRAIN = "To drain one node, run `flurm scontrol update nodename=NODE state=drain reason=WHY`."
_RESUME = "To resume one node, run `flurm scontrol update nodename=NODE state=resume`."
_OTHERWISE = {
    "restore": "`flurm backup restore FILE` restores a backup.",
    "restart": "To restart the controller, run `flurm stop`, then `flurm start`. Running jobs continue.",
    "reconfigure": _RECONFIGURE,
    "reload": _RECONFIGURE,
    "drain": _DRAIN,
    "nodes drain": _DRAIN,
    "resume": _RESUME,
    "nodes resume": _RESUME,
    "stop": "`flurm stop` stops the controller. To stop a job, run `flurm cancel JOB`.",
    "status": "To see the status of a job, run `flurm show JOB`.",
    "hold": "To hold a job, run `flurm scontrol hold JOB`.",
    "release": "To release a held job, run `flurm scontrol release JOB`.",
    "requeue": "To requeue a job, run `flurm scontrol requeue JOB`.",
}
"""Words that are no command here, or one that does something else than people try with it."""
_OTHER_OPERANDS = re.compile(r"Got unexpected extra|Missing argument|No such command '\d")


def with_suggestion(error: click.UsageError, further: Iterable[str]) -> click.UsageError:
    """The error with the commands that may have been meant, where it is about one; `flurm` itself has `further`."""
    context, unknown = error.ctx, _UNKNOWN.match(error.message)
    path = context.command_path.partition(" ")[2] if context else ""
    if path in _OTHERWISE and _OTHER_OPERANDS.match(said := error.format_message()):
        return click.UsageError(f"{said.rstrip('.')}. {_OTHERWISE[path]}", context)
    if unknown is None or context is None or not isinstance(context.command, click.Group):
        return error
    typed = unknown[1].lower()
    if advice := _OTHERWISE.get(f"{path} {typed}".strip()):
        return click.UsageError(f"{unknown[0]} {advice}", context)
    known = [*context.command.list_commands(context), *(() if context.parent else further)]
    meant = [each for each in known if each == _ELSEWHERE.get(typed) or (len(typed) > 1 and each.startswith(typed))]
    meant = list(dict.fromkeys([*meant, *difflib.get_close_matches(typed, known, 1 if meant else 2, 0.65)]))[:3]
    if meant:
        hint = f" Did you mean {' or '.join(f'{each!r}' for each in meant)}?"
    else:
        hint = f" Available commands: {', '.join(known)}." if context.parent else ""
    return click.UsageError(unknown[0] + hint, context)


def tell_of_fault(error: Exception) -> None:
    """Say in a line that FLURM has failed, and leave the traceback in a file that only this user reads."""
    import tempfile
    import traceback

    from flurm import __version__

    try:
        with tempfile.NamedTemporaryFile(
            "w", prefix="flurm-fault-", suffix=".txt", delete=False, errors="backslashreplace"
        ) as file:
            print(f"FLURM {__version__}, Python {sys.version} on {sys.platform}", file=file)
            traceback.print_exception(error, file=file)
        report = f"Please report this bug and attach {file.name}"
    except OSError:
        where = traceback.extract_tb(error.__traceback__)[-1]
        report = f"Please report this bug; it occurred in line {where.lineno} of {where.filename}"
    click.echo(f"Error: {fault_in_words(str(error), report)}", err=True)


def fault_in_words(message: str, report: str) -> str:
    """One line, of what an exception says and how to report it."""
    if message.endswith(NO_THREAD):
        return "cannot start a new thread: raise `ulimit -u`, `ulimit -v` or the container's PID limit"
    what = " ".join(message.split())[:300]
    return f"internal error in FLURM{f' ({what})' if what else ''}. {report}"
