"""FLURM's additions to DBD_GET_JOBS_COND, with which accounting sends only what a listing or a sum needs.

A `Selection` travels in the filter's `format_list`. slurmdbd ignores it and sends every record that matches the
filter, so a client must get the same result from those.

A *folded* record stands for several alike ones. Its `script`, which is otherwise empty unless the filter asks for
scripts, holds their `Totals`.
"""

import enum
from typing import Annotated, NamedTuple

import msgspec

from protocol.messages import DbJob, DbJobCond

MAX_LAST, MAX_DAYS = 10_000, 4000
_PREFIX = "flurm="


class Fold(enum.Enum):
    """The use for which records may be folded."""

    TASKS = "tasks"
    """A listing. Ended tasks of an array are alike if only their `Task` differs."""
    USAGE = "usage"
    """A sum of `elapsed_s`. Runs are alike if they have the same user, account and TRES."""
    DAYS = "days"
    """All other sums. Runs are alike if they have the same TRES, and ended on the same day in the same state."""


class Selection(msgspec.Struct, frozen=True, omit_defaults=True):
    """The part of a filter's jobs that a client needs. An array counts as one job, and is selected with all its tasks.

    Unlike in Slurm's filter, a job's name must match in case too.

    Attributes:
        last: The number of jobs with the highest IDs that are needed of one user, or 0 for all.
        by_end: Whether those are instead the jobs that ended last. Unfinished ones then do not count.
        only_failed: Whether only jobs that have failed count, and arrays with a failed task.
        array_id: The only array that is needed, or 0.
        fold: The use for which records may be folded.
        day_starts_s: For `Fold.DAYS`, the start of each day in the client's time zone, in order.
        follows: The job that the needed ones retry or continue (`flurm.slurm.provenance`), or 0.
    """

    last: Annotated[int, msgspec.Meta(ge=0, le=MAX_LAST)] = 0
    by_end: bool = False
    only_failed: bool = False
    array_id: Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)] = 0
    fold: Fold | None = None
    day_starts_s: Annotated[tuple[int, ...], msgspec.Meta(max_length=MAX_DAYS)] = ()
    follows: Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)] = 0

    def to_format_list(self) -> list[str | None]:
        """Return the `format_list` of a filter with this selection."""
        return [_PREFIX + msgspec.json.encode(self).decode()]


class Task(NamedTuple):
    """The values in which alike tasks of an array differ. `start_s` is 0 for a task that did not start."""

    job_id: int
    task_id: int
    submit_s: int
    start_s: int
    end_s: int


class Totals(msgspec.Struct, omit_defaults=True):
    """The sums over the runs of a folded record. Each `Fold` sets only the fields that its use needs.

    Attributes:
        count: The number of runs. Except for `Fold.USAGE`, each is the only run of a job or array task.
        tasks: The tasks in the order of their job IDs. The record is that of the first.
        elapsed_s: The sum of the run times.
        cpu_us: The CPU time that their steps consumed.
        waits_s: The time for which each run that started was eligible before.
        gpu_measured_s: The part of `elapsed_s` for which the utilization of the GPUs is known.
        gpu_percent_s: The sum of those run times, each multiplied by its utilization in percent.
    """

    count: int = 1
    tasks: list[Task] = []
    elapsed_s: int = 0
    cpu_us: int = 0
    waits_s: list[int] = []
    gpu_measured_s: int = 0
    gpu_percent_s: int = 0


def find_selection(cond: DbJobCond) -> Selection | None:
    """Return the selection of a filter, if it has one. Raises msgspec.DecodeError."""
    text = next((item for item in cond.format_list or () if item and item.startswith(_PREFIX)), None)
    return msgspec.json.decode(text.removeprefix(_PREFIX).encode(errors="replace"), type=Selection) if text else None


def attach_totals(record: DbJob, totals: Totals) -> None:
    """Make a record a folded one."""
    record.script = msgspec.json.encode(totals).decode()


def find_totals(record: DbJob) -> Totals | None:
    """Return the totals of a folded record, or None for any other that was fetched without scripts."""
    return msgspec.json.decode(record.script, type=Totals) if record.script else None
