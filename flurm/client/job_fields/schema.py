"""The row types of the job field table.

A row describes one job attribute: its field in `JobInfo`, its field in `JobDescription`, and its name in each command
that reads or writes it. Most rows need only a conversion (`parse`, `fmt`). A row that involves several fields has an
`apply` function for requests or a `text` function for display.
"""

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, NamedTuple

import flurm.client.job_fields.formatters as formatters
import flurm.client.job_fields.parsers as parsers
from flurm.client.format_strings import Truncation
from flurm.client.job_fields.parsers import ValueParser
from flurm.client.options import Option
from protocol.constants import JobFlag
from protocol.messages.job_info import JobInfo
from protocol.messages.job_submit import JobDescription
from protocol.schema import Record

Options = Mapping[str, str | None]
"""sbatch option values by option name."""
Formatter = Callable[[Any], Any]


class FormatContext(NamedTuple):
    """The context for formatting a job.

    It holds the current time, whether to show details, each node's threads per core, and whether --noconvert is set.
    """

    now_s: float
    details: bool = False
    threads: Mapping[str, int] = {}
    keeps_units: bool = False


class Column(NamedTuple):
    """An squeue column: its header, `-o` letter, space-separated `-O` names and `-S` sort key.

    `fmt` formats the job attribute's value, whereas `text` gets the whole job. `names` defaults to the header without
    underscores. `sort_key=True` sorts by the unformatted value and False makes the column unsortable. Jobs whose key is
    None sort last. `truncation` selects what is cut in a right-aligned column. `min_version` is the first protocol
    version with the field, if 22.05 lacks it. `reads` names the job's attributes that the text and the sort key use,
    unless that is just the row's own.
    """

    header: str
    letter: str = ""
    fmt: Formatter = formatters.str_or_null
    names: str | None = None
    text: Callable[[JobInfo, FormatContext], str] | None = None
    sort_key: Callable[[JobInfo, FormatContext], Any] | bool = False
    truncation: Truncation = "all"
    min_version: int = 0
    reads: str = ""

    def long_names(self) -> list[str]:
        """Return the column's lowercase `-O` names."""
        return (self.header.lower().replace("_", "") if self.names is None else self.names).split()


class ShowItem(NamedTuple):
    """One `Title=text` item of `scontrol show job`, printed in table order.

    Without a title only the text is printed. A text of None is omitted, and a list gives one line per element.
    """

    title: str
    fmt: Formatter = formatters.str_or_null
    text: Callable[[JobInfo, FormatContext], str | list[str] | None] | None = None
    begins_line: bool = True


new_line = ShowItem
"""Defines an item that starts a new line."""


def same_line(
    title: str,
    fmt: Formatter = formatters.str_or_null,
    text: Callable[[JobInfo, FormatContext], str | None] | None = None,
) -> ShowItem:
    """Define a `Title=text` item of `scontrol show job` that continues the previous item's line."""
    return ShowItem(title, fmt, text, begins_line=False)


def line_if_set(title: str) -> ShowItem:
    """Define a `scontrol show job` line that is printed only if the job has a value for it."""
    return ShowItem(title, formatters.or_none)


class UpdateRequest:
    """An `scontrol update` request under construction.

    `time_shift` is a relative time limit change in minutes, such as `+5`. `by_name` selects all jobs with the given
    name.
    """

    def __init__(self, record: Record, time_shift: int = 0, *, by_name: bool = False) -> None:
        """Start a `scontrol update` request whose message body is `record`.

        `time_shift` is a relative time limit change in minutes. `by_name` selects all jobs with the given name.
        """
        self.record, self.time_shift, self.by_name = record, time_shift, by_name


class Update(NamedTuple):
    """A field's `scontrol update` keys, separated by spaces, with optional endings in brackets.

    `bare_value` is used if the key has no value. If `sign_separator` is not None, the key accepts `+=`, and the
    separator goes between the sign and the value.
    """

    keys: str
    parse: ValueParser = parsers.verbatim
    apply: Callable[[UpdateRequest, str], None] | None = None
    bare_value: str = ""
    sign_separator: str | None = None


class JobField(NamedTuple):
    """One job attribute and how sbatch, squeue and scontrol set or display it.

    `info_field` names the `JobInfo` attribute; if it is empty, formatters receive the whole job. `desc_field` names the
    `JobDescription` attribute if that differs. `default_flag` is set when the option is absent. `apply` is called once
    per submission, whichever options are given.
    """

    info_field: str = ""
    desc_field: str = ""
    option: Option | None = None
    parse: ValueParser = parsers.verbatim
    apply: Callable[[JobDescription, Options], None] | None = None
    default_flag: JobFlag = JobFlag(0)
    update: Update | None = None
    squeue: Column | None = None
    show: ShowItem | None = None

    @property
    def target(self) -> str:
        """The name of the `JobDescription` attribute."""
        return self.desc_field or self.info_field

    @property
    def getter(self) -> Callable[[JobInfo], Any]:
        """A function that extracts this field from a `JobInfo`."""
        return attrgetter(self.info_field) if self.info_field else lambda job: job
