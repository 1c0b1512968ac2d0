"""The parameters of a sweep. Its tasks are all combinations of one row from each axis, numbered from 1."""

import math
import re
from collections import Counter
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import NamedTuple

from flurm.client.errors import CommandError

_CLOSING_BRACKETS = {"[": "]", "(": ")", "{": "}"}
_OPTION = re.compile(r"--\w|-(?!(?:inf|infinity|nan)\Z)[^\W\d]", re.IGNORECASE)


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

    @property
    def flags(self) -> set[str]:
        """The names of the parameters for which `is_flag` holds."""
        columns = (zip(axis.names, zip(*axis.rows, strict=True), strict=True) for axis in self.axes)
        return {name for axis in columns for name, values in axis if is_flag(values)}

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


def is_flag(values: Collection[str]) -> bool:
    """Return whether a parameter's values are options of a program, and an empty one that stands for their absence."""
    return "" in values and any(values) and all(is_option(value) for value in values if value)


def is_option(value: str) -> bool:
    """Return whether a value is an option of a program, such as `--amp` or `-O2`. A negative number is none."""
    return _OPTION.match(value) is not None


def parse_grid(text: str) -> Axis:
    r"""Parse `NAME=VALUE,VALUE`. A comma within brackets is part of a value, and so is `\,`. Raises CommandError."""
    name, _, listed = text.partition("=")
    values = [value.replace("\\,", ",") for value in _split_outside_brackets(listed)]
    if not (all(values) or is_flag(values)):
        raise CommandError(f"--grid {text!r} has an empty value; write it as in lr=0.1,0.01, without spaces")
    return Axis([name], [[value] for value in values])


def _split_outside_brackets(text: str) -> list[str]:
    commas: list[int] = []
    opened: list[tuple[str, int]] = []
    for token in re.finditer(r"(?<!\\),|[][(){}]", text):
        if token[0] == ",":
            commas.append(token.start())
        elif token[0] in _CLOSING_BRACKETS:
            opened.append((_CLOSING_BRACKETS[token[0]], len(commas)))
        elif opened and opened[-1][0] == token[0]:  # A bracket that is never closed is an ordinary character.
            del commas[opened.pop()[1] :]
    return [text[start + 1 : end] for start, end in pairwise([-1, *commas, len(text)])]
