"""Error messages of `flurm` for unknown commands and internal errors."""

import difflib
import re
import sys
from collections.abc import Iterable

import click

from flurm.util.os_errors import NO_THREAD_MESSAGE

_UNKNOWN_COMMAND = re.compile(r"No such command '(.*?)'\.", re.S)
_SYNONYMS = {"ps": "queue", "jobs": "queue", "kill": "cancel", "rm": "cancel", "log": "logs"}
"""Command names from other tools, mapped to their FLURM equivalents."""
_RECONFIGURE = "To reload the configuration, run `flurm scontrol reconfigure`."
_RESUME = "To resume one node, run `flurm scontrol update nodename=NODE state=resume`."
_ADVICE = {
    "restore": "`flurm backup restore FILE` restores a backup.",
    "restart": "To restart the controller, run `flurm stop`, then `flurm start`. Running jobs continue.",
    "reconfigure": _RECONFIGURE,
    "reload": _RECONFIGURE,
    "nodes drain": "To drain one node, run `flurm drain NODE`.",
    "resume": _RESUME,
    "nodes resume": _RESUME,
    "stop": "`flurm stop` stops the controller. To stop a job, run `flurm cancel JOB`.",
    "status": "To see the status of a job, run `flurm show JOB`.",
    "hold": "To hold a job, run `flurm scontrol hold JOB`.",
    "release": "To release a held job, run `flurm scontrol release JOB`.",
    "requeue": "To requeue a job, run `flurm scontrol requeue JOB`.",
}
"""Advice for commands that do not exist, or that do something other than users expect."""
_OPERAND_ERROR = re.compile(r"Got unexpected extra|Missing argument|No such command '\d")


def add_suggestion(error: click.UsageError, extra_commands: Iterable[str]) -> click.UsageError:
    """Return a usage error extended with advice or similar command names, where they apply.

    `extra_commands` are the top-level commands that click does not know.
    """
    context, unknown = error.ctx, _UNKNOWN_COMMAND.match(error.message)
    path = context.command_path.partition(" ")[2] if context else ""
    if path in _ADVICE and _OPERAND_ERROR.match(message := error.format_message()):
        return click.UsageError(f"{message.rstrip('.')}. {_ADVICE[path]}", context)
    if unknown is None or context is None or not isinstance(context.command, click.Group):
        return error
    typed = unknown[1].lower()
    if advice := _ADVICE.get(f"{path} {typed}".strip()):
        return click.UsageError(f"{unknown[0]} {advice}", context)
    known = [*context.command.list_commands(context), *(() if context.parent else extra_commands)]
    suggestions = [
        name for name in known if name == _SYNONYMS.get(typed) or (len(typed) > 1 and name.startswith(typed))
    ]
    suggestions = list(
        dict.fromkeys([*suggestions, *difflib.get_close_matches(typed, known, 1 if suggestions else 2, 0.65)])
    )[:3]
    if suggestions:
        hint = f" Did you mean {' or '.join(f'{name!r}' for name in suggestions)}?"
    else:
        hint = f" Available commands: {', '.join(known)}." if context.parent else ""
    return click.UsageError(unknown[0] + hint, context)


def report_internal_error(error: Exception) -> None:
    """Print a one-line error and save the traceback in a file that only this user can read."""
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
        frame = traceback.extract_tb(error.__traceback__)[-1]
        report = f"Please report this bug; it occurred in line {frame.lineno} of {frame.filename}"
    click.echo(f"Error: {format_internal_error(str(error), report)}", err=True)


def format_internal_error(message: str, instructions: str) -> str:
    """Format an exception message and instructions for reporting the bug as one line."""
    if message.endswith(NO_THREAD_MESSAGE):
        return "cannot start a new thread: raise `ulimit -u`, `ulimit -v` or the container's PID limit"
    detail = " ".join(message.split())[:300]
    return f"internal error in FLURM{f' ({detail})' if detail else ''}. {instructions}"
