"""Nodes that are named in a file: by `--nodefile`, by a path as `--nodelist` or `--exclude`, or by SLURM_HOSTFILE.

    n[1-2],n5   # names and ranges, between commas, blanks or ends of lines
    n7*4        # so many times, which counts where tasks are placed one by one

The commands read them before a job is described. The table of job fields takes no list for a path, as the controller's
page uses it too.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from flurm.client.errors import CommandError
from flurm.client.text_files import text_of
from protocol.hostlist import HostlistError, expand

__all__ = ["NODES_OR_FILE", "VARIABLE", "names_in", "with_hostfiles"]

NODES_OR_FILE = ("nodelist", "exclude")
"""The options that take names of nodes, or the path of a file of them."""

VARIABLE = "SLURM_HOSTFILE"
"""Its file names the node of each task in turn, unless an option names nodes."""
_WORD = re.compile(r"(?:\[[^\]]*\]|[^\s,])+")
_REPEATED = re.compile(r"([\w.,\[\]-]+)(?:\*([1-9][0-9]{0,4}))?", re.ASCII)


def with_hostfiles(
    options: Mapping[str, str | None], program: str, of_tasks: str | None = None, *, may_have_fewer: bool = False
) -> dict[str, str | None]:
    """The options with names in the place of files; `of_tasks` is the value of VARIABLE, whose file has a node for
    each task unless the step `may_have_fewer`. Raises CommandError."""
    found = dict(options)
    for name in NODES_OR_FILE:
        if "/" in (path := options.get(name) or ""):
            found[name] = names_in(path, program, f"--{name}")
    if file := found.pop("nodefile", None):
        found["nodelist"] = names_in(file, program, "--nodefile")
    if of_tasks and not found.get("nodelist"):
        names = names_in(of_tasks, program, VARIABLE).split(",")
        tasks = int(text) if (text := options.get("ntasks") or "").isdecimal() else len(names)
        if len(names) < tasks and not may_have_fewer:
            raise CommandError(
                f"{program}: error: {VARIABLE} lists nodes for {len(names)} tasks, but {tasks} tasks were requested"
            )
        found |= {"nodelist": ",".join(names[:tasks]), "distribution": "arbitrary"}
    return found


def names_in(path: str, program: str, option: str) -> str:
    """In their order, between commas. Raises CommandError."""
    try:
        lines = text_of(Path(path).read_bytes()).split("\n")
        if names := [name for number, line in enumerate(lines, 1) for name in _names(line, f"{path}, line {number}")]:
            return ",".join(names)
        why = f"host file {path} contains no node names"
    except OSError as error:
        why = f"slurm_allocate_resources error opening file {path}, {error.strerror}"
    except ValueError as error:
        why = str(error)
    raise CommandError(f"{program}: error: {why}\n{program}: error: Invalid {option} node file", 255)


def _names(line: str, where: str) -> list[str]:
    names: list[str] = []
    for word in _WORD.findall(line.partition("#")[0]):
        if not (found := _REPEATED.fullmatch(word)):
            raise ValueError(f"{where}: expected node names such as n[1-4] or n1*2, found '{word}'")
        try:
            names += [name for name in expand(found[1]) for _ in range(int(found[2] or 1))]
        except HostlistError as error:
            raise ValueError(f"{where}: {error}") from error
    return names
