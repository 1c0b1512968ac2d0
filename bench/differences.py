"""Detection of performance changes between two versions that exceed the measurement noise.

Noise is the median difference between all pairs of runs of the old version, relative to their median. A row is `slower`
or `faster` only if the medians of the two versions differ by more than both `NOISE_FACTOR` times the noise and
`MIN_CHANGE`.

By chance alone, about one row in 200 is `slower` after seven rounds, and one in 70 after five. Repeat the run before
trusting a single row.
"""

import itertools
import json
import statistics
from dataclasses import dataclass, field

from bench.report import align_columns, format_value

NOISE_FACTOR = 2.5
MIN_CHANGE = 0.03
HEADERS = ("", "before", "now", "change", "noise", "")
LEFT_ALIGNED_COLUMNS = (0, 5)


@dataclass
class MetricComparison:
    """The samples of one metric, labelled `what`, for the old (`before`) and new (`now`) version.

    Higher is better for a rate, and lower is better for any other unit. The field names are keys of the JSON report.
    """

    what: str
    unit: str
    before: list[float] = field(default_factory=list)
    now: list[float] = field(default_factory=list)

    @property
    def change(self) -> float:
        """The relative change of the median from the old version to the new one."""
        return statistics.median(self.now) / statistics.median(self.before) - 1

    @property
    def noise(self) -> float | None:
        """The typical relative difference between two runs of the old version, or None with only one run."""
        if len(self.before) < 2:
            return None
        gaps = [abs(first - second) for first, second in itertools.combinations(self.before, 2)]
        return statistics.median(gaps) / statistics.median(self.before)

    @property
    def verdict(self) -> str:
        """Whether the new version is `slower`, `faster` or, within measurement noise, the `same`."""
        if self.noise is None or abs(self.change) <= max(NOISE_FACTOR * self.noise, MIN_CHANGE):
            return "same"
        return "faster" if (self.change > 0) == (self.unit == "/s") else "slower"


@dataclass
class RegressionReport:
    """Benchmark results of an old and a new FLURM version, with the host and failed measurements."""

    host: str
    syncs_per_second: list[float] = field(default_factory=list)
    rows: dict[str, MetricComparison] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def add(self, label: str, unit: str, value: float, *, is_new: bool) -> None:
        """Record one sample of the new or the old version."""
        row = self.rows.setdefault(label, MetricComparison(label, unit))
        (row.now if is_new else row.before).append(value)

    @property
    def complete_rows(self) -> list[MetricComparison]:
        """The rows that have samples of both versions."""
        return [row for row in self.rows.values() if row.before and row.now]

    @property
    def passed(self) -> bool:
        """Whether everything was measured and nothing is slower."""
        return not self.failures and all(row.verdict != "slower" for row in self.complete_rows)

    def format_table(self) -> str:
        """Return the report as a text table."""
        syncs = f"{min(self.syncs_per_second):.0f} to {max(self.syncs_per_second):.0f}"
        lines = [self.host, f"raw disk sync rate during the run: {syncs} fdatasync/s", ""]
        lines += align_columns([HEADERS, *map(_format_cells, self.complete_rows)], LEFT_ALIGNED_COLUMNS)
        return "\n".join([*lines, *(f"not measured: {failure}" for failure in self.failures)])

    def to_json(self) -> str:
        """Return the report as JSON, including the samples of every round."""
        rows = [
            vars(row) | {"change": row.change, "noise": row.noise, "verdict": row.verdict} for row in self.complete_rows
        ]
        return json.dumps(vars(self) | {"rows": rows}, indent=2)


def _format_cells(row: MetricComparison) -> tuple[str, ...]:
    """Format a metric's label, old and new medians, change, noise and conclusion as table cells."""
    medians = [format_value(statistics.median(values), row.unit) for values in (row.before, row.now)]
    noise = "?" if row.noise is None else f"{row.noise:.0%}"
    return (row.what, *medians, f"{row.change:+.0%}", noise, row.verdict)
