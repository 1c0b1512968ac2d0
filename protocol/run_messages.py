"""FLURM extensions with which flurmd and the controller exchange facts about one run of a job."""

from typing import Annotated

import msgspec

from protocol.request import Request

_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]


class RunMessage(msgspec.Struct, frozen=True, tag=True):
    """A message about the run of a job that has the restart count `run`. Its class name is part of the format."""

    job_id: _Count
    run: _Count


class TimeLeft(RunMessage, Request[None], frozen=True):
    """The time for which the controller lets a run continue, or None for no limit."""

    left_s: _Count | None


class RunTimedOut(RunMessage, Request[None], frozen=True):
    """A node's report that it ended a step at the job's time limit."""


class OutputOpened(RunMessage, Request[None], frozen=True):
    """A node's report of the sizes that the output files had when a batch script started."""

    stdout_bytes: _Count
    stderr_bytes: _Count


class ScriptExited(RunMessage, Request[None], frozen=True):
    """A node's report that a batch script has exited. Its result follows once the job's files are on disk."""


class DiskFull(RunMessage, Request[None], frozen=True):
    """A node's report that a disk had no room for a run, or with no `needed_bytes`, that a failed run has filled it."""

    node: str
    path: Annotated[str, msgspec.Meta(max_length=4096)]
    free_bytes: _Count
    needed_bytes: _Count


class TimeLeftQuery(RunMessage, Request[TimeLeft], frozen=True):
    """A node's question whether a run has really exceeded its time limit."""


RunReport = TimeLeftQuery | RunTimedOut | OutputOpened | DiskFull | ScriptExited
