"""Conversion of Python arguments to sbatch options and a batch script.

The keywords are sbatch's long options, with `_` in place of `-`.
"""

import logging
import math
import numbers
import os
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.client import batch_submit
from flurm.client.errors import CommandError
from flurm.client.hostfiles import NODE_LIST_OPTIONS
from flurm.client.job_variables import classify_python_env
from flurm.client.options import Argument, ParsedOptions
from flurm.client.sbatch.directives import split_hetjob_script
from flurm.client.sbatch.request import Script
from flurm.client.sweeps import script as sweep_script
from flurm.client.sweeps.parameters import Axis, Sweep, build_sweep
from flurm.client.text_files import to_unix_text
from flurm.client.value_formats import to_slurm_value
from flurm.config.errors import closest_match
from protocol import job_options

if TYPE_CHECKING:
    from flurm.client.rerun.continuation import Changes

__all__ = [
    "Command", "OptionValue", "build_changes", "build_script", "build_sweep_script", "check_env", "check_variables",
    "describe_command", "format_options", "format_value", "parse_sweep", "to_sbatch_options",
]  # fmt: skip

log = logging.getLogger("flurm")

Command = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]
"""A shell command line, a script that starts with `#!`, the path of a script, or a program and its arguments."""
OptionValue = str | int | float | bool | timedelta | datetime | os.PathLike[str] | Collection[str | int] | None
"""The types that a job option accepts."""

_BY_KEYWORD = {name.replace("-", "_"): option for option in batch_submit.OPTIONS for name in option.longs}
_BY_KEYWORD |= {"name": _BY_KEYWORD["job_name"], "mem_mb": _BY_KEYWORD["mem"], "from_": _BY_KEYWORD["from"]}
_FOREIGN_KEYWORDS = {
    "timeout_min": "time", "mem_gb": "mem", "queue": "partition", "cwd": "chdir", "stdout": "output", "stderr": "error",
    "n_jobs": "max_workers", "shell": None, "cores": "cpus",
}  # fmt: skip
"""Suggestions for keywords of submitit, Dask, subprocess and joblib, where the closest spelling would mislead."""
_MAX_COMMAND_CHARS = 4096
_TIME_OPTIONS = ("begin", "deadline")
_DURATION_OPTIONS = ("time", "time_min", "delay_boot")
_EXACT_DURATION_OPTIONS = tuple(option.key for option in job_options.OPTIONS if option.metavar == "TIME")


def build_changes(
    caller: str,
    command: Command | None,
    options: Mapping[str, OptionValue],
    env: Mapping[str, str] | None,
    *,
    is_forced: bool,
) -> Changes:
    """Convert the arguments of `Job.continue_`. Raises TypeError, ValueError or OSError."""
    from flurm.client.rerun.continuation import Changes  # Slow to import.
    from flurm.client.rerun.resubmission import Overrides

    check_env(env)
    check_variables(env or {})
    sbatch_options = to_sbatch_options(options)
    overrides = Overrides(sbatch_options, env or {}, classify_python_env(env or {}))
    line = [caller, *format_options(sbatch_options)]
    if command is None:
        return Changes(overrides, None, " ".join(line), is_forced)
    script = build_script(command)
    line.append(describe_command(command, script))
    return Changes(
        overrides,
        lambda sweep: build_sweep_script(command, sweep) if sweep.axes else script,
        " ".join(line),
        is_forced,
    )


def format_options(options: ParsedOptions) -> list[str]:
    """Return options as they appear in the job's submit line."""
    return [f"--{dest.replace('_', '-')}={value or ''}".rstrip("=") for dest, value in options]


def describe_command(command: Command, script: Script) -> str:
    """Return a valid command as it appears in the job's submit line. A script's text does not."""
    if isinstance(command, list | tuple):
        text = shlex.join(map(_format_argument, command))
    else:
        is_shell_line = isinstance(command, str) and not command.lstrip("\ufeff \t\r\n").startswith("#!")
        text = shlex.join([str(command)] if is_shell_line else script.argv)
    return text if len(text) <= _MAX_COMMAND_CHARS else f"{text[:_MAX_COMMAND_CHARS]}..."


def check_variables(env: Mapping[str, str]) -> None:
    """Raise ValueError for a variable that a process environment cannot hold."""
    for name, value in env.items():
        if not (isinstance(name, str) and isinstance(value, str)) or not name or "=" in name or "\0" in name + value:
            raise ValueError(f"env: invalid variable {name!r}={value!r}; use strings without NUL, and no = in the name")


def check_env(env: object) -> None:
    """Raise TypeError if `env` is not a mapping. The message omits the value, which may hold secrets."""
    if env and not hasattr(env, "keys"):
        raise TypeError(f"env: expected a mapping such as {{'A': '1'}}, not {type(env).__name__}")


def to_sbatch_options(options: Mapping[str, OptionValue]) -> ParsedOptions:
    """Convert keyword arguments to parsed sbatch options. Raises TypeError or ValueError.

    None and False omit an option, except that False selects the `--no-` form of an option that has one, and
    `notify=False` overrides the script.
    """
    parsed: dict[str, str | None] = {}
    for keyword, value in options.items():
        if (option := _BY_KEYWORD.get(keyword)) is None:
            suggestion = _FOREIGN_KEYWORDS.get(keyword, closest_match(keyword, _BY_KEYWORD))
            raise TypeError(
                f"unknown job option {keyword!r}" + (f"; did you mean {suggestion!r}?" if suggestion else "")
            )
        if value is None or (keyword == "gpus" and value == 0):
            continue
        if value is False and f"no_{keyword}" in _BY_KEYWORD:
            parsed[f"no_{keyword}"] = None
        if value is False and keyword == "notify":
            parsed[keyword] = job_options.NO_DESTINATIONS
        if value is False and option.argument is not Argument.REQUIRED:
            continue
        if option.dest in parsed:
            raise TypeError(f"the option {keyword} is given twice, under two different names; remove one")
        if option.argument is Argument.NONE and value is not True:
            raise TypeError(f"{keyword}={value!r}: expected True or False")
        if option.dest in batch_submit.PATH_OPTIONS and not isinstance(
            value, str | os.PathLike
        ):  # e.g. subprocess.PIPE
            raise TypeError(f"{keyword}={value!r}: expected a path")
        is_flag = value is True and option.argument is not Argument.REQUIRED
        is_path = option.dest in batch_submit.PATH_OPTIONS + NODE_LIST_OPTIONS
        to_text = _format_path if is_path else format_value
        parsed[option.dest] = None if is_flag else to_slurm_value(option.dest, to_text(keyword, value))
    return list(parsed.items())


def _format_path(keyword: str, value: object) -> str:
    """Format a path option, expanding `~`."""
    text = os.path.expanduser(format_value(keyword, value))  # noqa: PTH111
    # Only a slash distinguishes a host file from a node name, and `Path("./hosts")` drops its slash.
    return f"./{text}" if keyword in NODE_LIST_OPTIONS and isinstance(value, os.PathLike) and "/" not in text else text


def format_value(keyword: str, value: object) -> str:
    """Format a Python value as the argument of an sbatch option. Raises TypeError or ValueError."""
    match value:
        case datetime() if keyword in _TIME_OPTIONS:
            return f"uts{int(value.timestamp()):07}"  # A timestamp, because a local time can be ambiguous.
        case timedelta() if keyword in _EXACT_DURATION_OPTIONS:
            return f"{math.ceil(value.total_seconds())}s"
        case timedelta() if keyword in _TIME_OPTIONS + _DURATION_OPTIONS:
            if (seconds := math.ceil(value.total_seconds())) <= 0:
                raise ValueError(f"{keyword}={value!r}: expected a positive duration")
            return f"now+{seconds}" if keyword in _TIME_OPTIONS else str(math.ceil(seconds / 60))
        case str() | os.PathLike():
            if "\0" in (text := os.fspath(value)):
                raise ValueError(f"{keyword}={value!r}: the value must not contain a zero byte")
            return text
        case range(start=first, step=step) if keyword == "array" and value and step > 0:
            return f"{first}-{value[-1]}" + (f":{step}" if step > 1 else "")
        case Collection() if not isinstance(value, bytes | bytearray | Mapping) and getattr(value, "ndim", 1) > 0:
            if not len(value):
                raise ValueError(f"{keyword}={value!r}: the value is empty; pass None to omit the option")
            return ",".join(format_value(keyword, item) for item in value)
        case float() if keyword == "gpus":
            return f"{value:f}"
        case _ if hasattr(value, "__index__") and not isinstance(value, bool):
            return str(value.__index__())
    time_types = (
        "a datetime, a timedelta, "
        if keyword in _TIME_OPTIONS
        else "a timedelta, "
        if keyword in _DURATION_OPTIONS + _EXACT_DURATION_OPTIONS
        else ""
    )
    raise TypeError(f"{keyword}={value!r}: expected {time_types}a string in sbatch's format or a whole number")


def build_script(command: Command) -> Script:
    """Return a validated batch script from a script path, script text or command."""
    if isinstance(command, os.PathLike):
        path = Path(command).expanduser().absolute()
        script = Script(to_unix_text(path.read_bytes().decode(errors="surrogateescape")), path.name, [str(path)])
    elif isinstance(command, str) and command.lstrip("\ufeff \t\r\n").startswith("#!"):
        script = Script(batch_submit.dedent_script(to_unix_text(command)), "sbatch", [])
    else:
        script = _wrap_command(command)
    if not script.text.startswith("#!"):
        first_line = script.text.partition("\n")[0][:40]
        raise ValueError(f"{script.name}: a batch script must begin with a line such as #!/bin/sh, not {first_line!r}")
    if "\0" in script.text:
        raise ValueError(f"{script.name}: a batch script must not contain a zero byte")
    if "\r\n" in script.text:
        raise ValueError(f"{script.name}: the command has DOS line breaks (\\r); convert them to Unix line breaks")
    if len(split_hetjob_script(script.text)) > 1:
        raise ValueError(f"{script.name}: flurm.submit does not support heterogeneous jobs; use sbatch")
    return script


def parse_sweep(grid: Mapping[str, Iterable[object]], rows: Iterable[Mapping[str, object]] | None) -> Sweep:
    """Convert the parameters of `flurm.sweep`. Raises TypeError or ValueError."""
    axes = []
    if rows is not None:
        if not (listed := list(rows)) or not all(isinstance(row, Mapping) and row for row in listed):
            raise ValueError("rows: expected a list of mappings such as [{'lr': 0.1}, {'lr': 0.01}]")
        if any(row.keys() != listed[0].keys() for row in listed):
            raise ValueError(f"rows: each row must have the keys of the first, {', '.join(map(str, listed[0]))}")
        axes.append(
            Axis([*map(str, listed[0])], [[_format_parameter(row[key]) for key in listed[0]] for row in listed])
        )
    for name, values in grid.items():
        if isinstance(values, str | bytes) or not isinstance(values, Iterable):
            raise TypeError(f"grid: expected a list of values for {name}, not {values!r}")
        axes.append(Axis([str(name)], [[_format_parameter(value)] for value in values]))
    if not axes:
        raise ValueError("a sweep needs parameters; pass grid or rows")
    try:
        return build_sweep(axes)
    except CommandError as error:
        raise ValueError(str(error)) from None


def _format_parameter(value: object) -> str:
    return str(value) if isinstance(value, bool) else _format_argument(value)


def build_sweep_script(command: Command, sweep: Sweep) -> Script:
    """Return the batch script that runs a command with each task's parameters."""
    if isinstance(command, os.PathLike) or str(command).lstrip().startswith("#!"):
        raise ValueError("a sweep runs a command, not a batch script; pass a list such as ['bash', 'job.sh', '{lr}']")
    try:
        return sweep_script.build_script(
            sweep, _split_command(command), is_shell_line=isinstance(command, str), allows_empty=True
        )
    except CommandError as error:
        raise ValueError(str(error)) from None


def _wrap_command(command: str | Sequence[str | os.PathLike[str]]) -> Script:
    """Wrap a shell command line or an argument list in a batch script."""
    return batch_submit.wrap_command(_split_command(command), is_shell_line=isinstance(command, str))


def _split_command(command: str | Sequence[str | os.PathLike[str]]) -> list[str]:
    """Return a command's arguments, or a shell command line as the only one."""
    if not isinstance(command, str | list | tuple):
        advice = "; use flurm.map or flurm.Executor to run a function" if callable(command) else ""
        raise TypeError(f"the command must be a string, a path or a list of arguments, not {command!r}{advice}")
    args = [command] if isinstance(command, str) else [_format_argument(item) for item in command]
    if not args or not args[0].strip():
        raise ValueError("the command is empty")
    if path := batch_submit.script_with_ignored_directives(args):
        log.warning(
            "the #FLURM and #SBATCH lines of %s are ignored; use flurm.submit(Path(%r)) to apply them", path, path
        )
    return args


def _format_argument(value: object) -> str:
    """Convert one argument of a job's command to an unquoted string.

    Raises TypeError unless it is a string, path or number, and ValueError if it contains a zero byte.
    """
    if isinstance(value, bool) or not isinstance(value, str | os.PathLike | numbers.Real):
        raise TypeError(f"a command argument must be a string, a path or a number, not {value!r}")
    return format_value("command", value) if isinstance(value, str | os.PathLike | numbers.Integral) else str(value)
