"""The parameters of a sweep. Its tasks are all combinations of one row from each axis, numbered from 1."""

import math
import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from flurm.client.errors import CommandError


class Axis(NamedTuple):
    """Parameters that vary together: the one of a `--grid` option, or the columns of a CSV file."""

    names: Sequence[str]
    rows: Sequence[Sequence[str]]


class Sweep(NamedTuple):
    """The axes of a sweep. The last one varies fastest."""

    axes: Sequence[Axis] = ()

    @property
    def names(self) -> list[str]:
        """The names of all parameters."""
        return [name for axis in self.axes for name in axis.names]

    @property
    def size(self) -> int:
        """The number of tasks."""
        return math.prod(len(axis.rows) for axis in self.axes)

    @property
    def strides(self) -> list[int]:
        """For each axis, the number of consecutive tasks that have the same row of it."""
        return [Sweep(self.axes[position + 1 :]).size for position in range(len(self.axes))]

    def parameters_of(self, task: int) -> dict[str, str]:
        """Return the values of a task by name."""
        rest, values = task - 1, list[str]()
        for axis in reversed(self.axes):
            rest, row = divmod(rest, len(axis.rows))
            values[:0] = axis.rows[row]
        return dict(zip(self.names, values, strict=True))


def build_sweep(axes: Sequence[Axis]) -> Sweep:
    """Return the sweep over axes that a user gave. Raises CommandError."""
    sweep = Sweep(axes)
    for name, count in Counter(sweep.names).items():
        if not name or not name.isprintable() or {"{", "}"} & {*name}:
            raise CommandError(f"{name!r} cannot be the name of a parameter; use printable text without braces")
        if count > 1:
            raise CommandError(f"the parameter {name} is given twice")
    for axis in axes:
        if not axis.rows:
            raise CommandError(f"the parameter {axis.names[0]} has no values")
        if any("\0" in value for row in axis.rows for value in row):
            raise CommandError(f"a value of {', '.join(axis.names)} contains a zero byte, which no argument can hold")
    return sweep


def parse_grid(text: str) -> Axis:
    r"""Parse `NAME=VALUE,VALUE`, in which `\,` is a comma within a value. Raises CommandError."""
    name, _, listed = text.partition("=")
    values = [value.replace("\\,", ",") for value in re.split(r"(?<!\\),", listed)]
    if not all(values):
        raise CommandError(f"--grid {text!r} has an empty value; write it as in lr=0.1,0.01, without spaces")
    return Axis([name], [[value] for value in values])
