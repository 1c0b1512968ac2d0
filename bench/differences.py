"""Two versions of one thing, measured in turns: which figures differ by more than noise.

Noise is how far two runs of the old version typically lie apart: the median over all pairs of its runs, relative to
the median of its runs. The medians of both versions must differ by more than BEYOND times that, and by more than
LEAST, before a row says `slower` or `faster`. Chance alone makes one row in some two hundred say `slower` after seven
rounds, and one in seventy after five: measure again before you believe a single one.
"""

from __future__ import annotations

import itertools
import json
import statistics
from dataclasses import dataclass, field

from bench.report import aligned, figure

BEYOND = 2.5
LEAST = 0.03
HEADS = ("", "before", "now", "change", "noise", "")
LEFT = (0, 5)


@dataclass
class Difference:
    """A figure of both versions, round by round. More of it is better where it is a rate, less in any other unit."""

    what: str
    unit: str
    before: list[float] = field(default_factory=list)
    now: list[float] = field(default_factory=list)

    @property
    def change(self) -> float:
        """By which part the median of the new version differs from the old one's."""
        return statistics.median(self.now) / statistics.median(self.before) - 1

    @property
    def noise(self) -> float | None:
        """By which part two runs of the old version typically differ; None where there is one alone."""
        if len(self.before) < 2:
            return None
        apart = [abs(one - other) for one, other in itertools.combinations(self.before, 2)]
        return statistics.median(apart) / statistics.median(self.before)

    @property
    def verdict(self) -> str:
        """`slower`, `faster` or `same`."""
        if self.noise is None or abs(self.change) <= max(BEYOND * self.noise, LEAST):
            return "same"
        return "faster" if (self.change > 0) == (self.unit == "/s") else "slower"


@dataclass
class Differences:
    """All rows of a run, with what it ran on and what could not be measured."""

    host: str
    syncs_per_second: list[float] = field(default_factory=list)
    rows: dict[str, Difference] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def add(self, what: str, unit: str, value: float, *, now: bool) -> None:
        """Note a figure of the new version (`now`), or of the old one."""
        row = self.rows.setdefault(what, Difference(what, unit))
        (row.now if now else row.before).append(value)

    @property
    def complete(self) -> list[Difference]:
        """The rows that both versions have figures in."""
        return [row for row in self.rows.values() if row.before and row.now]

    @property
    def holds(self) -> bool:
        """Whether everything was measured and nothing is slower."""
        return not self.failures and all(row.verdict != "slower" for row in self.complete)

    def table(self) -> str:
        """The report as text for people."""
        syncs = f"{min(self.syncs_per_second):.0f} to {max(self.syncs_per_second):.0f}"
        lines = [self.host, f"raw disk sync rate during the run: {syncs} fdatasync/s", ""]
        lines += aligned([HEADS, *map(_cells, self.complete)], LEFT)
        return "\n".join([*lines, *(f"not measured: {failure}" for failure in self.failures)])

    def json(self) -> str:
        """The report for programs, with the figure of every round."""
        rows = [vars(row) | {"change": row.change, "noise": row.noise, "verdict": row.verdict} for row in self.complete]
        return json.dumps(vars(self) | {"rows": rows}, indent=2)


def _cells(row: Difference) -> tuple[str, ...]:
    medians = [figure(statistics.median(values), row.unit) for values in (row.before, row.now)]
    noise = "?" if row.noise is None else f"{row.noise:.0%}"
    return (row.what, *medians, f"{row.change:+.0%}", noise, row.verdict)
