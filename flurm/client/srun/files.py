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

__all__ = ["Stream", "streams_of"]


class Stream(NamedTuple):
    """Its end here, and what the nodes are told: a file, a task, or None."""

    end: End
    told: str | None = None

    @property
    def is_here(self) -> bool:
        """Whether it goes through srun."""
        return self.told is None or self.told == str(self.end.task)


def streams_of(
    options: Options, names: LaunchSpec, tasks: int, appends: bool, voice: Voice
) -> tuple[Stream, Stream, Stream]:
    """Input, output and error output; the last goes with the output unless it is named. Raises CommandError."""
    writing = os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if appends else os.O_TRUNC)

    def one(handle: int, role: str, given: str | None) -> Stream:
        given = "0" if "pty" in options else given or "all"
        if given.lower() in ("all", "-"):
            return Stream(End(handle))
        if given.isdecimal() and int(given) < tasks:
            return Stream(End(handle, int(given)), str(int(given)))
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
