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


def with_suggestion(error: click.UsageError, further: Iterable[str]) -> click.UsageError:
    """The error with the commands that may have been meant, where it is about one; `flurm` itself has `further`."""
    context, unknown = error.ctx, _UNKNOWN.match(error.message)
    if unknown is None or context is None or not isinstance(context.command, click.Group):
        return error
    typed = unknown[1].lower()
    known = [*context.command.list_commands(context), *(() if context.parent else further)]
    meant = [each for each in known if each == _ELSEWHERE.get(typed) or (len(typed) > 1 and each.startswith(typed))]
    meant = list(dict.fromkeys([*meant, *difflib.get_close_matches(typed, known, 1 if meant else 2, 0.65)]))[:3]
    if meant:
        hint = f" Did you mean {' or '.join(f'{each!r}' for each in meant)}?"
    else:
        hint = f" There are {', '.join(known)}." if context.parent else ""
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
        report = f"Please report it, with {file.name}"
    except OSError:
        where = traceback.extract_tb(error.__traceback__)[-1]
        report = f"Please report it: it was in line {where.lineno} of {where.filename}"
    click.echo(f"Error: {fault_in_words(str(error), report)}", err=True)


def fault_in_words(message: str, report: str) -> str:
    """One line, of what an exception says and how to report it."""
    if message.endswith(NO_THREAD):
        return "no further thread can be started: raise `ulimit -u` or `ulimit -v`, or the container's limit of pids"
    what = " ".join(message.split())[:300]
    return f"a fault in FLURM itself{f' ({what})' if what else ''}. {report}"
