"""scontrol, sacctmgr and sreport without a command take one from each line of their standard input.

A line is carried out as if it stood behind the options on the command line, with a connection of its own: so nothing
of a command that has failed is committed with the next. As in Slurm the lines behind such a one are carried out too.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from importlib import import_module

from flurm.client.errors import CommandError
from flurm.client.help import help_text, inquiry, parse_as
from flurm.client.options import Argument, Option, UsageError
from flurm.client.shortened import Word
from flurm.client.shortened import words as shortened
from flurm.client.version import VERSION_TEXT
from protocol.hostlist import HostlistError

__all__ = ["serve"]

_OPTION = re.compile("--?[A-Za-z]")
_QUOTED_OR_COMMENT = re.compile(r"""('[^']*'|"[^"]*")|(?<!\S)#.*""")
_SETTINGS = {"scontrol": (Word("clusters", 2), "-M"), "sreport": (Word("time", 1), "-t")}
"""A command with a value that stands for an option."""
_ALONE = {
    "sacctmgr": "ass[ociations] o[neliner] quie[t] read[only] verb[ose]",
    "scontrol": "al[l] d[etails] ex[it] hi[de] o[neliner] quie[t] verb[ose]",
    "sreport": "e[xit] loc[al] quie[t] verb[ose]",
}
"""What may be shortened where it is all of a line."""


def serve(program: str, options: Sequence[Option], argv: list[str], run: Callable[[list[str]], int]) -> int:
    """Until `exit`, `quit` or the end of the input; the worst status.

    Options hold for their line. Without a command they hold from then on, as does a flag's name such as `oneliner`.
    Raises CommandError for a setting that is not understood: the lines behind it were meant for another cluster.
    """
    flags = {name for each in options if each.argument is Argument.NONE for name in each.longs} - {"version"}
    given, status = [word for word in argv if word != "--"], 0
    for line in (_spelled_as_option(program, each) for each in _lines(f"{program}: ")):
        try:
            words = _words(program, line)
            if "".join(words[:1]).lower() in ("exit", "quit"):
                break
            if wish := inquiry(program, words):
                print(VERSION_TEXT if wish == "version" else help_text(program))
                continue
            words = words if any(map(_OPTION.match, words)) else ["--", *words]
            operands = parse_as(program, options, words)[1]
            if all(word.lower() in flags for word in operands):
                given += [f"--{word.lower()}" if word in operands else word for word in words if word != "--"]
            else:
                status = max(status, run([*given, *words]))
        except (CommandError, HostlistError, UsageError) as error:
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
            raise CommandError(f"error: the input is not valid {error.encoding}") from None
        if not is_typed:
            print(line, flush=True)
        last = last if line == "!!" else line
        yield last


def _spelled_as_option(program: str, line: str) -> str:
    """`cluster far` is `-M far`, and `one` is `oneliner`."""
    name, *values = _QUOTED_OR_COMMENT.sub(r"\1", line).split() or [""]
    if not values and (alone := next((each for each in shortened(_ALONE[program]) if each.is_meant(name)), None)):
        return alone.full
    if program not in _SETTINGS or not _SETTINGS[program][0].is_meant(name):
        return line
    if len(values) != 1 or values[0].count('"') % 2 or values[0].count("'") % 2:
        raise CommandError(f"{program}: error: `{name}` requires exactly one value; the remaining input is ignored")
    return f"{_SETTINGS[program][1]} {values[0]}"


def _words(program: str, line: str) -> list[str]:
    """Quotes hold words together; `#` counts at the start of a word only, a backslash nowhere. Raises CommandError."""
    reader = shlex.shlex(_QUOTED_OR_COMMENT.sub(r"\1", line), posix=True)
    reader.whitespace_split, reader.commenters, reader.escape = True, "", ""
    try:
        return list(reader)
    except ValueError:
        raise CommandError(f"{program}: error: unterminated quote: {line}") from None
