"""What a row of the table of job fields can say, and what holds where it says nothing.

A row is one thing that clients know about a job: its place in the record that tells of it (`JobInfo`) and in the one
that asks for it (`JobDescription`), and its name for each program that reads or writes it. Most need no more than a
conversion (`read`, `write`). What concerns several fields at once has a function: `put` for what is asked, `text` for
what is shown.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, NamedTuple

import flurm.client.job_fields.reading as reading
import flurm.client.job_fields.writing as writing
from flurm.client.job_fields.reading import Read
from flurm.client.layout import Cut
from flurm.client.options import Option
from protocol.constants import JobFlag
from protocol.messages import JobDescription, JobInfo
from protocol.schema import Record

__all__ = ["Change", "Column", "JobField", "Options", "Part", "Update", "View", "also", "line", "only"]

Options = Mapping[str, str | None]
"""sbatch's options by their names, each with its argument."""
Write = Callable[[Any], Any]


class View(NamedTuple):
    """What a text may need besides the job: the time, whether details are wanted, the nodes' threads per core, and
    whether amounts keep their unit (--noconvert)."""

    now_s: float
    details: bool = False
    threads: Mapping[str, int] = {}
    keeps_units: bool = False


class Column(NamedTuple):
    """squeue's: the heading, the letter for `-o`, the words for `-O` (blanks between), what `-S` sorts by.

    The word is the heading without its underscores unless the row says otherwise. `order=True` sorts by the value
    itself; a column without an order cannot be sorted by, and a job whose order is None stands last. `cut` and `since`
    are those of `Field`.
    """

    header: str
    letter: str = ""
    write: Write = writing.plain
    words: str | None = None
    text: Callable[[JobInfo, View], str] | None = None
    order: Callable[[JobInfo, View], Any] | bool = False
    cut: Cut = "all"
    since: int = 0

    def all_words(self) -> list[str]:
        """The words for `-O`, in lower case."""
        return (self.header.lower().replace("_", "") if self.words is None else self.words).split()


class Part(NamedTuple):
    """A `Title=text` of `scontrol show job`, in the table's order; without a title the text is all.

    A text that is None is left out, and a list of texts is as many lines.
    """

    title: str
    write: Write = writing.plain
    text: Callable[[JobInfo, View], str | list[str] | None] | None = None
    begins_line: bool = True


line = Part
"""A part that begins a line."""


def also(title: str, write: Write = writing.plain, text: Callable[[JobInfo, View], str | None] | None = None) -> Part:
    """A part that stands on the same line as the one before it."""
    return Part(title, write, text, begins_line=False)


def only(title: str) -> Part:
    """A line that is there only for a job that has the value."""
    return Part(title, writing.or_none)


class Change:
    """What `scontrol update` asks for: the record, how a job's time limit moves where it was given as `+5`, and whether
    the jobs are all of a name."""

    def __init__(self, record: Record, time_shift: int = 0, *, by_name: bool = False) -> None:
        self.record, self.time_shift, self.by_name = record, time_shift, by_name


class Update(NamedTuple):
    """`scontrol update`'s: the keys, blanks between, with what may be left out in brackets.

    `alone` is the value of a key without one. `signed` stands between sign and value where `+=` is taken.
    """

    keys: str
    read: Read = reading.as_it_is
    put: Callable[[Change, str], None] | None = None
    alone: str = ""
    signed: str | None = None


class JobField(NamedTuple):
    """A row. Without a place in `JobInfo` what is shown is made from the whole job.

    `asked` is the place in `JobDescription` where it has another name there, `unasked` the flag that asks for the
    default. A `put` is called once for every submission, whichever options there are.
    """

    info: str = ""
    asked: str = ""
    option: Option | None = None
    read: Read = reading.as_it_is
    put: Callable[[JobDescription, Options], None] | None = None
    unasked: JobFlag = JobFlag(0)
    update: Update | None = None
    squeue: Column | None = None
    show: Part | None = None

    @property
    def target(self) -> str:
        """Its place in `JobDescription`."""
        return self.asked or self.info

    @property
    def value(self) -> Callable[[JobInfo], Any]:
        """What a job has there."""
        return attrgetter(self.info) if self.info else lambda job: job
