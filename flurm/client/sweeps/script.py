"""The batch script of a sweep. It holds all parameters, so any resubmission of a task runs with the same ones.

Each axis is a `case` statement that sets variables from the task's ID. The command refers to those variables, so the
shell never parses a value. Stored jobs outlive releases: `parse_sweep` must keep reading this format.

    #!/bin/sh
    # flurm sweep
    : "${SLURM_ARRAY_TASK_ID:?a sweep runs as a job array}"
    case $(((SLURM_ARRAY_TASK_ID - 1) / 1 % 2)) in # ["lr"]
    0) set -- 0.1;;
    1) set -- 0.01;;
    esac; export FLURM_SWEEP_0="${1}"
    set --
    exec python train.py --lr ${FLURM_SWEEP_0+"$FLURM_SWEEP_0"}
"""

import json
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from pathlib import Path

from flurm.client import batch_submit
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.options import ParsedOptions
from flurm.client.sbatch.request import Script
from flurm.client.sweeps.parameters import Axis, Sweep
from flurm.config.discovery import has_lab_defaults
from flurm.config.site_settings import MAX_SCRIPT_BYTES

_HEAD = '#!/bin/sh\n# flurm sweep\n: "${SLURM_ARRAY_TASK_ID:?a sweep runs as a job array}"\n'
_QUOTED = r"""(?:[^\s'";]++|'[^']*+'|"'")++"""
"""A result of `shlex.quote`."""
_AXIS = re.compile(r"case \$.*? in # (\[.*\])\n")
_ROW = re.compile(rf"[0-9]+\) set --((?: {_QUOTED})++);;\n")
_END = re.compile(r"esac;.*\n")
_MARK = "@flurm-sweep-{}@"
"""Stands for a value while the command is being quoted. It needs no quotes itself."""
_SHELL_TOKEN = re.compile(rf"""{_MARK.format("([0-9]+)")}|['"]|\\(?=(?s:.))""")
_SHELLS = ("sh", "bash", "dash", "zsh")


def _placeholders(names: Collection[str]) -> re.Pattern[str]:
    """Return the pattern of `{name}` and of `{{name}}`, which is the text `{name}`. `${name}` belongs to the shell."""
    name = "|".join([*map(re.escape, names), r"[^\W\d][\w.-]*"])
    return re.compile(rf"\{{(?P<text>\{{(?:{name})\}})\}}|(?<!\$)\{{(?P<name>{name})\}}")


def names_in(command: Sequence[str], known: Collection[str] = ()) -> list[str]:
    """Return the names that a command has in braces."""
    pattern = _placeholders(known)
    return list(dict.fromkeys(match["name"] for word in command for match in pattern.finditer(word) if match["name"]))


def fill_in(command: Sequence[str], names: Collection[str], value_of: Callable[[str], str]) -> list[str]:
    """Return a command with each `{name}` replaced."""
    pattern = _placeholders(names)
    return [pattern.sub(lambda match: match["text"] or value_of(match["name"]), word) for word in command]


def build_script(sweep: Sweep, command: Sequence[str], *, is_shell_line: bool, allows_empty: bool = False) -> Script:
    """Build the script that runs a command with each task's values. Raises CommandError.

    A flag that is a whole argument is dropped if it is empty. Anywhere else, it needs `allows_empty`.
    """
    _check_command(sweep, command)
    marks = {name: _MARK.format(number) for number, name in enumerate(sweep.names)}
    flags = {marks[name]: name for name in sweep.flags}
    refer_to_variables = partial(_refer_to_variables, flags=flags, allows_empty=allows_empty)
    words = fill_in(command, marks, marks.__getitem__)
    for position in range(2, len(words)):
        if Path(words[position - 2]).name in _SHELLS and re.fullmatch(r"-[a-z]*c", words[position - 1]):
            words[position] = refer_to_variables(words[position])
    line = batch_submit.wrap_command(words, is_shell_line=is_shell_line).text.partition("\n")[2]
    text = "".join([_HEAD, *_select_values(sweep), "set --\n", refer_to_variables(line)])
    if len(text.encode(errors="surrogateescape")) >= MAX_SCRIPT_BYTES:
        raise CommandError(f"the parameters exceed a job script's {MAX_SCRIPT_BYTES >> 20} MiB; split the sweep")
    return Script(text, batch_submit.wrap_command(command, is_shell_line=is_shell_line).name, [])


def _check_command(sweep: Sweep, command: Sequence[str]) -> None:
    """Refuse a command whose tasks would not get the values that the results show for them."""
    if not command or not command[0].strip():
        raise CommandError("the command is empty")
    if batch_submit.is_batch_script(command[0]):
        raise CommandError(f"a sweep runs a command; name the interpreter of the script, as in `bash {command[0]}`")
    used = names_in(command, sweep.names)
    if unknown := next((name for name in used if name not in sweep.names), None):
        raise CommandError(
            f"the command has {{{unknown}}}, but the parameters are {', '.join(sweep.names)}; "
            f"write {{{{{unknown}}}}} to pass that text on"
        )
    if unused := next((axis.names[0] for axis in sweep.axes if not {*axis.names} & {*used}), None):
        raise CommandError(f"the command does not use {unused}; write {{{unused}}} where its value belongs")


def _select_values(sweep: Sweep) -> Iterator[str]:
    numbers = count()
    for axis, stride in zip(sweep.axes, sweep.strides, strict=True):
        yield f"case $(((SLURM_ARRAY_TASK_ID - 1) / {stride} % {len(axis.rows)})) in # {json.dumps(axis.names)}\n"
        yield from (f"{number}) set -- {shlex.join(row)};;\n" for number, row in enumerate(axis.rows))
        variables = (f'FLURM_SWEEP_{next(numbers)}="${{{column + 1}}}"' for column in range(len(axis.names)))
        yield f"esac; export {' '.join(variables)}\n"


def _refer_to_variables(line: str, flags: Mapping[str, str], allows_empty: bool) -> str:
    """Replace the marks in shell text by expansions that are one word within any quotes. `flags` has names by mark."""
    quote, escaped_at = "", -1

    def replace(token: re.Match[str]) -> str:
        nonlocal quote, escaped_at
        if token[0] in flags and not quote and _is_whole_word(token):
            return f'${{FLURM_SWEEP_{token[1]}:+"$FLURM_SWEEP_{token[1]}"}}'
        if token[0] in flags and not allows_empty:
            name = flags[token[0]]
            raise CommandError(
                f"{name} has an empty value, so {{{name}}} must be an argument of its own, without quotes"
            )
        if token[1]:
            # Unlike "$NAME", this form is also one word inside double quotes.
            expansion = f'${{FLURM_SWEEP_{token[1]}+"$FLURM_SWEEP_{token[1]}"}}'
            if quote == "'":
                return f"'{expansion}'"
            return f"\\{expansion}" if token.start() == escaped_at else expansion
        if token.start() == escaped_at:
            return token[0]
        if token[0] == "\\":
            escaped_at = -1 if quote == "'" else token.end()
        elif quote in ("", token[0]):
            quote = "" if quote else token[0]
        return token[0]

    return _SHELL_TOKEN.sub(replace, line)


def _is_whole_word(token: re.Match[str]) -> bool:
    before, after = token.string[: token.start()], token.string[token.end() :]
    return (not before or (before[-1].isspace() and before[-2:] != "\\ ")) and (not after or after[0] in " \t\n;&|)")


def parse_sweep(script: str) -> Sweep:
    """Return the sweep that `build_script` has stored. Any other script has no axes."""
    axes, position = [], len(_HEAD)
    while script.startswith(_HEAD) and (start := _AXIS.match(script, position)):
        rows, position = [], start.end()
        while row := _ROW.match(script, position):
            rows.append([_unquote(word) for word in re.findall(_QUOTED, row[1])])
            position = row.end()
        try:
            names = [str(name) for name in json.loads(start[1])]
        except ValueError, RecursionError:
            return Sweep()
        if not (end := _END.match(script, position)) or {*map(len, rows)} != {len(names)}:
            return Sweep()
        axes.append(Axis(names, rows))
        position = end.end()
    return Sweep(axes or ())


def _unquote(word: str) -> str:
    return word[1:-1].replace("'\"'\"'", "'") if word.startswith("'") else word


def with_sweep_options(
    options: ParsedOptions,
    sweep: Sweep,
    max_running: int | None,
    controller: ControllerClient,
    warn: Callable[[str], object],
) -> ParsedOptions:
    """Add the array to a sweep's options, and a snapshot to give each task a directory. Raises CommandError."""
    given = dict(options)
    if "array" in given:
        raise CommandError("a sweep makes its own array; limit the tasks that run at once with --max-running")
    for option, value in options:
        if used := {*names_in([value or ""], sweep.names)} & {*sweep.names}:
            raise CommandError(f"{{{min(used)}}} is replaced only in the command, not in --{option.replace('_', '-')}")
    throttle = f"%{max_running}" if max_running else ""
    added: ParsedOptions = [("array", f"1-{sweep.size}{throttle}")]
    if controller.session is None and has_lab_defaults(controller.config) and not {"sync", "no_sync"} & given.keys():
        added += [("sync", None)] if batch_submit.can_sync_by_default(given.get("chdir"), warn) else []
    return [*options, *added]
