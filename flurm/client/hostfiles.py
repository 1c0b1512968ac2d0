"""Host files given by `--nodefile`, SLURM_HOSTFILE, or a path in `--nodelist` or `--exclude`.

    n[1-2],n5   # names and ranges, separated by commas, spaces or newlines
    n7*4        # a repeat count, which matters for the arbitrary distribution

Commands read these files before building the job description. The job field table never treats a node list as a path,
because the controller's web UI also uses it.
"""

import re
from collections.abc import Mapping

from flurm.client.errors import CommandError
from flurm.client.text_files import read_text_file
from flurm.util.lazy_pattern import lazy_pattern
from protocol.hostlist import HostlistError, expand

NODE_LIST_OPTIONS = ("nodelist", "exclude")
"""Options that accept either a node list or the path of a host file."""

HOSTFILE_ENV_VAR = "SLURM_HOSTFILE"
"""Names a file that lists each task's node in order. Ignored if an option gives a node list."""
_TOKEN = lazy_pattern(r"(?:\[[^\]]*\]|[^\s,])+")
_REPEATED = lazy_pattern(r"([\w.,\[\]-]+)(?:\*([1-9][0-9]{0,4}))?", re.ASCII)


def expand_hostfiles(
    options: Mapping[str, str | None], program: str, task_hostfile: str | None = None, *, allow_fewer: bool = False
) -> dict[str, str | None]:
    """Return the options with host file paths replaced by node lists. Raises CommandError.

    `task_hostfile` is the value of SLURM_HOSTFILE. It must list a node for every task unless `allow_fewer` is set.
    """
    expanded = dict(options)
    for name in NODE_LIST_OPTIONS:
        if "/" in (path := options.get(name) or ""):
            expanded[name] = read_hostfile(path, program, f"--{name}")
    if file := expanded.pop("nodefile", None):
        expanded["nodelist"] = read_hostfile(file, program, "--nodefile")
    if task_hostfile and not expanded.get("nodelist"):
        names = read_hostfile(task_hostfile, program, HOSTFILE_ENV_VAR).split(",")
        tasks = int(text) if (text := options.get("ntasks") or "").isdecimal() else len(names)
        if len(names) < tasks and not allow_fewer:
            raise CommandError(
                f"{program}: error: {HOSTFILE_ENV_VAR} lists nodes for {len(names)} tasks, but {tasks} "
                "tasks were requested"
            )
        expanded |= {"nodelist": ",".join(names[:tasks]), "distribution": "arbitrary"}
    return expanded


def read_hostfile(path: str, program: str, option: str) -> str:
    """Return a host file's node names in order, separated by commas. Raises CommandError."""
    try:
        lines = read_text_file(path).split("\n")
        if names := [
            name for number, line in enumerate(lines, 1) for name in _parse_line(line, f"{path}, line {number}")
        ]:
            return ",".join(names)
        reason = f"host file {path} contains no node names"
    except OSError as error:
        reason = f"slurm_allocate_resources error opening file {path}, {error.strerror}"
    except ValueError as error:
        reason = str(error)
    raise CommandError(f"{program}: error: {reason}\n{program}: error: Invalid {option} node file", 255)


def _parse_line(line: str, location: str) -> list[str]:
    """Return the node names on a host file line, expanding ranges and repeats such as `n7*4`.

    Raises ValueError with a message that starts with `location`, the file and line number.
    """
    names: list[str] = []
    for token in _TOKEN.findall(line.partition("#")[0]):
        if not (match := _REPEATED.fullmatch(token)):
            raise ValueError(f"{location}: expected node names such as n[1-4] or n1*2, found '{token}'")
        try:
            names += [name for name in expand(match[1]) for _ in range(int(match[2] or 1))]
        except HostlistError as error:
            raise ValueError(f"{location}: {error}") from error
    return names
