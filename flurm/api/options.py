"""From Python's values to the job that is sent: keywords are sbatch's long options, with `_` for `-`."""

from __future__ import annotations

import math
import numbers
import os
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path

from flurm.api.earlier import check_forgotten
from flurm.api.errors import plain
from flurm.api.handle import check_cluster, log
from flurm.api.names import Named, number_of, several
from flurm.cli.forms import with_form
from flurm.client import submitting
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.hostfiles import NODES_OR_FILE
from flurm.client.options import Argument, Given, UsageError
from flurm.client.sbatch.directives import parts_of
from flurm.client.sbatch.request import Script
from flurm.config.errors import nearest
from protocol.messages import JobDescription

__all__ = ["Command", "Value", "check_env", "described", "given"]

Command = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]
"""A line for the shell, or a script that begins with `#!`; the path of a script; a program and its arguments."""
Value = str | int | bool | timedelta | datetime | os.PathLike[str] | Collection[str | int] | None
"""What an option may be given."""

_BY_KEYWORD = {name.replace("-", "_"): option for option in submitting.OPTIONS for name in option.longs}
_BY_KEYWORD |= {"name": _BY_KEYWORD["job_name"], "mem_mb": _BY_KEYWORD["mem"]}
_ELSEWHERE = {
    "timeout_min": "time", "mem_gb": "mem", "queue": "partition", "cwd": "chdir", "stdout": "output", "stderr": "error",
    "n_jobs": "max_workers", "shell": None, "cores": "cpus",
}  # fmt: skip
"""Keywords of submitit, dask, subprocess and joblib, to which the nearest spelling here means something else."""
_MOMENTS = ("begin", "deadline")
_SPANS = ("time", "time_min", "delay_boot")


def described(
    command: Command,
    options: Mapping[str, Value],
    env: Mapping[str, str],
    controller: Controller,
    after: Named | Iterable[Named] | None = None,
) -> JobDescription:
    """The job. Raises TypeError, ValueError; OSError for a script that cannot be read; as `check_forgotten`."""
    for name, value in env.items():
        if not (isinstance(name, str) and isinstance(value, str)) or not name or "=" in name or "\0" in name + value:
            raise ValueError(f"env: invalid variable {name!r}={value!r}; use strings without NUL, and no = in the name")
    for each in (earlier := [] if after is None else list(several(after))):
        check_cluster(each, controller)
    if before := ["_".join(str(n) for n in number_of(each) if n is not None) for each in earlier]:
        also = [_text("dependency", more)] if (more := options.get("dependency")) else []
        if any("?" in each for each in also):
            raise ValueError(
                f"after= cannot be combined with dependency={more!r}, because '?' means any one of the jobs"
            )
        options = {"kill_on_invalid_dep": True, **options, "dependency": [":".join(["afterok", *before]), *also]}
    script, typed = _script(command), given(options)
    line = " ".join(
        ["flurm.submit", *(f"--{dest.replace('_', '-')}={value or ''}".rstrip("=") for dest, value in typed)]
    )
    try:
        job = submitting.described(script, typed, line, controller)
    except (CommandError, UsageError) as error:
        raise ValueError(with_form(plain(error))) from None
    for unknown in check_forgotten(earlier, controller):
        log.warning("after: dependency job %s is unknown or was purged; the new job will not wait for it", unknown)
    kept = [each for each in job.environment if each and each.partition("=")[0] not in env]
    job.environment = [*kept, *(f"{name}={value}" for name, value in env.items())]
    if sys.getfilesystemencoding() != "utf-8":
        _put_bytes_of_the_system(job)
    return job


def check_env(env: object) -> None:
    """Raises TypeError, without the value: it may hold secrets."""
    if env and not hasattr(env, "keys"):
        raise TypeError(f"env: expected a mapping such as {{'A': '1'}}, not {type(env).__name__}")


def given(options: Mapping[str, Value]) -> Given:
    """The options as if they had been typed; None and False are not. Raises TypeError, ValueError."""
    found: dict[str, str | None] = {}
    for keyword, value in options.items():
        if (option := _BY_KEYWORD.get(keyword)) is None:
            meant = _ELSEWHERE.get(keyword, nearest(keyword, _BY_KEYWORD))
            raise TypeError(f"unknown job option {keyword!r}" + (f"; did you mean {meant!r}?" if meant else ""))
        if value is None or (keyword == "gpus" and value == 0):
            continue
        if value is False and keyword == "requeue":
            found["no_requeue"] = None
        if value is False and option.argument is not Argument.REQUIRED:
            continue
        if option.dest in found:
            raise TypeError(f"the option {keyword} is given twice, under two different names; remove one")
        if option.argument is Argument.NONE and value is not True:
            raise TypeError(f"{keyword}={value!r}: expected True or False")
        if option.dest in submitting.PATHS and not isinstance(value, str | os.PathLike):  # as subprocess.PIPE is
            raise TypeError(f"{keyword}={value!r}: expected a path")
        is_alone = value is True and option.argument is not Argument.REQUIRED
        names_a_file = option.dest in submitting.PATHS + NODES_OR_FILE
        found[option.dest] = None if is_alone else _path(keyword, value) if names_a_file else _text(keyword, value)
    return list(found.items())


def _path(keyword: str, value: object) -> str:
    """With the home for `~`. Only a slash tells a file from a node, and `Path("./hosts")` drops its own."""
    text = os.path.expanduser(_text(keyword, value))  # noqa: PTH111
    return f"./{text}" if keyword in NODES_OR_FILE and isinstance(value, os.PathLike) and "/" not in text else text


def _put_bytes_of_the_system(job: JobDescription) -> None:
    """Python has read paths and variables by the locale; the job needs the bytes that they were."""

    def as_they_were(text: str | None) -> str | None:
        try:
            return text and text.encode(sys.getfilesystemencoding(), "surrogateescape").decode(errors="surrogateescape")
        except UnicodeEncodeError:  # so it has not come from there
            return text

    for name in ("work_dir", "std_in", "std_out", "std_err"):
        setattr(job, name, as_they_were(getattr(job, name)))
    job.argv, job.environment = [*map(as_they_were, job.argv)], [*map(as_they_were, job.environment)]


def _text(keyword: str, value: object) -> str:
    match value:
        case datetime() if keyword in _MOMENTS:
            return f"uts{int(value.timestamp()):07}"  # by the wall clock an hour may come twice
        case timedelta() if keyword in _MOMENTS + _SPANS:
            if (seconds := math.ceil(value.total_seconds())) <= 0:
                raise ValueError(f"{keyword}={value!r}: expected a positive duration")
            return f"now+{seconds}" if keyword in _MOMENTS else str(math.ceil(seconds / 60))
        case str() | os.PathLike():
            if "\0" in (text := os.fspath(value)):
                raise ValueError(f"{keyword}={value!r}: the value must not contain a zero byte")
            return text
        case range(start=first, step=step) if keyword == "array" and value and step > 0:
            return f"{first}-{value[-1]}" + (f":{step}" if step > 1 else "")
        case Collection() if not isinstance(value, bytes | bytearray | Mapping) and getattr(value, "ndim", 1) > 0:
            if not len(value):
                raise ValueError(f"{keyword}={value!r}: the value is empty; pass None to omit the option")
            return ",".join(_text(keyword, each) for each in value)
        case _ if hasattr(value, "__index__") and not isinstance(value, bool):
            return str(value.__index__())
    times = "a datetime, a timedelta, " if keyword in _MOMENTS else "a timedelta, " if keyword in _SPANS else ""
    raise TypeError(f"{keyword}={value!r}: expected {times}a string in sbatch's format or a whole number")


def _script(command: Command) -> Script:
    if isinstance(command, os.PathLike):
        path = Path(command).expanduser().absolute()
        script = Script(path.read_bytes().decode(errors="surrogateescape"), path.name, [str(path)])
    elif isinstance(command, str) and command.lstrip("\ufeff \t\r\n").startswith("#!"):
        script = Script(submitting.unindented(command), "sbatch", [])
    else:
        script = _running(command)
    if not script.text.startswith("#!"):
        first = script.text.partition("\n")[0][:40]
        raise ValueError(f"{script.name}: a batch script must begin with a line such as #!/bin/sh, not {first!r}")
    if "\0" in script.text:
        raise ValueError(f"{script.name}: a batch script must not contain a zero byte")
    if "\r\n" in script.text or "\r" in script.text.partition("\n")[0]:
        raise ValueError(f"{script.name}: the script has DOS line breaks (\\r); convert them to Unix line breaks")
    if len(parts_of(script.text)) > 1:
        raise ValueError(f"{script.name}: flurm.submit does not support heterogeneous jobs; use sbatch")
    return script


def _running(command: str | Sequence[str | os.PathLike[str]]) -> Script:
    if not isinstance(command, str | list | tuple):
        advice = "; use flurm.map or flurm.Executor to run a function" if callable(command) else ""
        raise TypeError(f"the command must be a string, a path or a list of arguments, not {command!r}{advice}")
    words = [command] if isinstance(command, str) else [_word(each) for each in command]
    if not words or not words[0].strip():
        raise ValueError("the command is empty")
    if path := submitting.unheeded_lines(words):
        log.warning("the #SBATCH lines of %s are ignored; use flurm.submit(Path(%r)) to apply them", path, path)
    return submitting.script_of(words, is_line=isinstance(command, str))


def _word(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | os.PathLike | numbers.Real):
        raise TypeError(f"a command argument must be a string, a path or a number, not {value!r}")
    return _text("command", value) if isinstance(value, str | os.PathLike | numbers.Integral) else str(value)
