"""The interactive mode of scontrol, sacctmgr and sreport, which reads commands from stdin.

Each line runs as if it followed the options on the command line. It gets its own connection, so changes from a failed
command are never committed with the next one. As in Slurm, a failure does not stop later lines.
"""

import contextlib
import re
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from importlib import import_module

from flurm.client import caller
from flurm.client.abbreviations import Keyword, parse_keywords
from flurm.client.errors import CommandError
from flurm.client.help import detect_help_request, help_text, parse_command_line
from flurm.client.options import Argument, Option, UsageError
from flurm.client.version import VERSION_TEXT
from protocol.hostlist import HostlistError

_OPTION = re.compile("--?[A-Za-z]")
_QUOTED_OR_COMMENT = re.compile(r"""('[^']*'|"[^"]*")|(?<!\S)#.*""")
_OPTION_COMMANDS = {"scontrol": (Keyword("clusters", 2), "-M"), "sreport": (Keyword("time", 1), "-t")}
"""Interactive commands that are equivalent to an option with a value."""
_STANDALONE_KEYWORDS = {
    "sacctmgr": "ass[ociations] o[neliner] quie[t] read[only] verb[ose]",
    "scontrol": "al[l] d[etails] ex[it] hi[de] o[neliner] quie[t] verb[ose]",
    "sreport": "e[xit] loc[al] quie[t] verb[ose]",
}
"""Keywords that may be abbreviated when they are alone on a line."""


def run_interactive(program: str, options: Sequence[Option], argv: list[str], run: Callable[[list[str]], int]) -> int:
    """Run commands from stdin until `exit`, `quit` or EOF, and return the highest exit status.

    Options apply only to their own line. Options without a command, and flag names such as `oneliner`, apply to all
    later lines. An invalid setting raises CommandError, since later lines could run against the wrong cluster.
    """
    caller.prepare_long_wait()
    flags = {name for entry in options if entry.argument is Argument.NONE for name in entry.longs} - {"version"}
    session_args, status = [arg for arg in argv if arg != "--"], 0
    for line in (_expand_shorthand(program, entry) for entry in _read_lines(f"{program}: ")):
        try:
            args = _split_line(program, line)
            if "".join(args[:1]).lower() in ("exit", "quit"):
                break
            if help_request := detect_help_request(program, args):
                print(VERSION_TEXT if help_request == "version" else help_text(program))
                continue
            args = args if any(map(_OPTION.match, args)) else ["--", *args]
            operands = parse_command_line(program, options, args)[1]
            if all(arg.lower() in flags for arg in operands):
                session_args += [f"--{arg.lower()}" if arg in operands else arg for arg in args if arg != "--"]
            else:
                status = max(status, run([*session_args, *args]))
        except (CommandError, HostlistError, UsageError) as error:
            sys.stdout.flush()
            if str(error):
                print(error, file=sys.stderr)
            status = max(status, getattr(error, "status", 1))
    return status


def _read_lines(prompt: str) -> Iterator[str]:
    """Yield input lines, expanding `!!` to the previous line and echoing non-terminal input."""
    if sys.stdin is None:
        return
    if is_tty := sys.stdin.isatty():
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
        if not is_tty:
            print(line, flush=True)
        last = last if line == "!!" else line
        yield last


def _expand_shorthand(program: str, line: str) -> str:
    """Expand shorthand in an interactive input line of scontrol, sacctmgr or sreport.

    A setting becomes an option (`cluster far` to `-M far`), and a lone keyword is spelled in full (`one` to
    `oneliner`). Raises CommandError if a setting does not have exactly one value.
    """
    name, *values = _QUOTED_OR_COMMENT.sub(r"\1", line).split() or [""]
    if not values and (
        keyword := next(
            (candidate for candidate in parse_keywords(_STANDALONE_KEYWORDS[program]) if candidate.matches(name)), None
        )
    ):
        return keyword.full
    if program not in _OPTION_COMMANDS or not _OPTION_COMMANDS[program][0].matches(name):
        return line
    if len(values) != 1 or values[0].count('"') % 2 or values[0].count("'") % 2:
        raise CommandError(f"{program}: error: `{name}` requires exactly one value; the remaining input is ignored")
    return f"{_OPTION_COMMANDS[program][1]} {values[0]}"


def _split_line(program: str, line: str) -> list[str]:
    """Split a line into arguments, honouring quotes. Raises CommandError.

    `#` starts a comment only at the beginning of a word, and backslashes are literal.
    """
    lexer = shlex.shlex(_QUOTED_OR_COMMENT.sub(r"\1", line), posix=True)
    lexer.whitespace_split, lexer.commenters, lexer.escape = True, "", ""
    try:
        return list(lexer)
    except ValueError:
        raise CommandError(f"{program}: error: unterminated quote: {line}") from None
