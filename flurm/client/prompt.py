"""scontrol, sacctmgr and sreport without a command take one from each line of their standard input.

A line is carried out as if it stood behind the options on the command line, with a connection of its own: so nothing
of a command that has failed is committed with the next. As in Slurm the lines behind such a one are carried out too.
"""

from __future__ import annotations

import contextlib
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from importlib import import_module

from flurm.client.errors import CommandError
from flurm.client.help import help_text
from flurm.client.options import Argument, Option
from protocol.hostlist import HostlistError

__all__ = ["serve"]


def serve(program: str, options: Sequence[Option], argv: list[str], run: Callable[[list[str]], int]) -> int:
    """Until `exit`, `quit` or the end of the input; the worst status. A flag's name, such as `oneliner`, sets it."""
    flags = {name for each in options if each.argument is Argument.NONE for name in each.longs} - {"version"}
    given, status = [word for word in argv if word != "--"], 0
    for line in _lines(f"{program}: "):
        try:
            match _words(program, line):
                case ["exit" | "quit"]:
                    break
                case ["help"]:
                    print(help_text(program))
                case [word] if word in flags:
                    given.append(f"--{word}")
                case [_, *_] as words:
                    status = max(status, run([*given, "--", *words]))
        except (CommandError, HostlistError) as error:
            sys.stdout.flush()
            if str(error):
                print(error, file=sys.stderr)
            status = max(status, getattr(error, "status", 1))
    return status


def _lines(prompt: str) -> Iterator[str]:
    """`!!` is the line before. What nobody types is shown as if somebody did."""
    if sys.stdin is None:
        return
    if is_typed := sys.stdin.isatty():
        with contextlib.suppress(ImportError):
            import_module("readline")
    last = ""
    while True:
        try:
            line = input(prompt).removeprefix("\N{BYTE ORDER MARK}").strip()
        except EOFError:
            print()
            return
        except UnicodeDecodeError as error:
            raise CommandError(f"error: the input is not in {error.encoding}") from None
        if not is_typed:
            print(line, flush=True)
        last = last if line == "!!" else line
        yield last


def _words(program: str, line: str) -> list[str]:
    """Quotes hold words together; `#` counts at the start of a line only, a backslash nowhere. Raises CommandError."""
    reader = shlex.shlex("" if line.startswith("#") else line, posix=True)
    reader.whitespace_split, reader.commenters, reader.escape = True, "", ""
    try:
        return list(reader)
    except ValueError:
        raise CommandError(f"{program}: error: a quote is not closed: {line}") from None
