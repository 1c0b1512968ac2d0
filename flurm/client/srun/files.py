"""--input, --output and --error: which files srun opens, and which the nodes.

nothing, all       srun's own stream, for all tasks        3             the same, for that task alone
none               /dev/null                               out.%t        on the nodes, as with %n and %N
any other name     one file here, for all tasks
"""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from flurm.client.sbatch.request import Options
from flurm.client.steps.streams import End
from flurm.client.steps.voice import Voice
from flurm.node import filenames
from flurm.node.spec import LaunchSpec
from flurm.node.task_files import make_folder_of
from protocol.stdio import ALL_TASKS

__all__ = ["Share", "Stream", "inputs_of", "streams_of"]


class Share(NamedTuple):
    """The tasks of one part of a step, by the numbers that they are told, and how many the whole step has."""

    own: range
    total: int


class Stream(NamedTuple):
    """Its end here, and what the nodes are told: a file, a task, or None."""

    end: End
    told: str | None = None

    @property
    def is_here(self) -> bool:
        """Whether it goes through srun."""
        return self.told is None or self.told == str(self.end.task)


def streams_of(
    options: Options, names: LaunchSpec, share: Share, appends: bool, voice: Voice
) -> tuple[Stream, Stream, Stream]:
    """Input, output and error output; the last goes with the output unless it is named. Raises CommandError."""
    writing = os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if appends else os.O_TRUNC)

    def one(handle: int, role: str, given: str | None) -> Stream:
        given = "0" if "pty" in options else given or "all"
        if given.lower() in ("all", "-"):
            return Stream(End(handle))
        if given.isdecimal() and int(given) < share.total:
            return _of_task(handle, int(given), share.own)
        if given.lower() == "none":
            return Stream(End(handle), os.devnull)
        if "\\" not in given and {*re.findall(r"%\d*(.)", given)} & {*"tnN"}:
            return Stream(End(handle), filenames.expand(given, names, "", kept="tnN%"))
        path = filenames.expand(given, names, "")
        if handle:
            make_folder_of(path)
        try:
            return Stream(End(os.open(path, writing if handle else os.O_RDONLY, 0o666)))
        except OSError as error:
            raise voice.failure(f"Could not open {role} file: {error.strerror}") from error

    output = options.get("output")
    return (
        one(0, "stdin", options.get("input")),
        one(1, "stdout", output),
        one(2, "stderr", options.get("error") or output),
    )


def inputs_of(source: Stream, share: Share) -> list[End]:
    """What is read here for the tasks. Where the nodes are not told which one is meant, the others get an end."""
    if source.told is not None or source.end.task == ALL_TASKS:
        return [source.end] if source.is_here else []
    nothing = os.open(os.devnull, os.O_RDONLY)
    return [source.end if task == source.end.task else End(nothing, task) for task in range(len(share.own))]


def _of_task(handle: int, task: int, own: range) -> Stream:
    """Nodes of a later part are told no number: slurmd would count through all parts, and flurmd within this one."""
    if task not in own:
        return Stream(End(handle), os.devnull)
    return Stream(End(handle, task - own.start), None if own.start else str(task))
