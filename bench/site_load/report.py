"""Markdown reports: the headline table with FLURM's targets, and a table of all measurements."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from bench.site_load.options import SIDES
from bench.site_load.results import BACKLOG_ROW, Measurement, RunResults


class Target(NamedTuple):
    """A limit on FLURM's figure divided by slurmctld's or, with `is_percentage`, on FLURM's figure itself."""

    row: str
    limit: float
    is_minimum: bool = False
    is_percentage: bool = False

    def __str__(self) -> str:
        return f"{'≥' if self.is_minimum else '≤'} {self.limit:g}{'%' * self.is_percentage}"


def _latency_targets(label: str) -> list[Target]:
    return [Target(f"busy: {label}, p50", 0.1), Target(f"busy: {label}, p99", 0.3)]


HEADLINE = {
    "Job end to next start, p50 / p99": _latency_targets("job end to next start"),
    "Submission to start on an idle node, p50 / p99": _latency_targets("submission to start"),
    "Pending jobs with an expected start": [Target("busy: jobs with an expected start", 1, is_minimum=True)],
    "Submissions into the full queue": [Target("fill: burst, rate", 1, is_minimum=True)],
    "`sbatch`, p99": [Target("busy: sbatch, p99", 0.1)],
    "First `squeue`, controller CPU": [Target("requests: squeue, first, controller CPU", 2)],
    "`squeue -u` / `sinfo` / `sprio` / `sshare`, controller CPU": [
        Target(f"requests: {query}, repeated, controller CPU", 2) for query in ("squeue -u", "sinfo", "sprio", "sshare")
    ],
    "First REST `/jobs`, controller CPU": [Target("requests: REST jobs, first, controller CPU", 2)],
    "End of a job on all nodes": [Target("wide: job end", 1)],
    "`kill -9` to first job start": [Target("restart: first job start", 1)],
    "Cancellations": [Target("cancel: rate", 1, is_minimum=True)],
    "Peak memory of the controller": [Target("busy: peak memory, controller", 1.5)],
    "Own `squeue` / `sbatch`, whole command": [Target(f"clients: {name}, p50", 6) for name in ("squeue", "sbatch")],
    "Utilization": [Target("busy: utilization", 95, is_minimum=True, is_percentage=True)],
}
WITHOUT_TARGET = {
    "`srun true` in a running job, p50 / p99": ["busy: srun, p50", "busy: srun, p99"],
    "First REST `/jobs`, CPU of `slurmrestd`": ["requests: REST jobs, first, slurmrestd CPU"],
    "First REST `/jobs`, CPU of the controller's children": ["requests: REST jobs, first, controller's children CPU"],
    "Peak memory of `slurmrestd`": ["busy: peak memory, slurmrestd"],
    "Peak memory of the controller's children": ["busy: peak memory, controller's children"],
}


def median_of(runs: Sequence[RunResults], side: str, row: str) -> Measurement | None:
    """Return the median of a row over the runs of one side, with the total sample count and the error of any run."""
    found = [run.rows[row] for run in runs if run.side == side and row in run.rows]
    if not found:
        return None
    error = next((item.error for item in found if item.error), "")
    median = statistics.median(item.value for item in found)
    return Measurement(median, found[0].unit, sum(item.samples for item in found), error)


def ratio_of(runs: Sequence[RunResults], row: str) -> float | None:
    """Return FLURM's median divided by slurmctld's, if that is defined."""
    slurm, flurm = (median_of(runs, side, row) for side in SIDES)
    return flurm.value / slurm.value if slurm and flurm and slurm.value else None


def verdict(runs: Sequence[RunResults], target: Target) -> str:
    """Return "yes" or "no", "failed" if any run had an error that affects the row, or "-" if a figure is missing."""
    phase = target.row.partition(":")[0]
    causes = {target.row, phase} | (set() if phase in ("clients", "wide") else {"fill", BACKLOG_ROW})
    if any(causes & run.errors().keys() for run in runs):
        return "failed"
    slurm, flurm = (median_of(runs, side, target.row) for side in SIDES)
    reference = Measurement(1) if target.is_percentage else slurm
    if not flurm or not reference:
        return "-"
    limit = target.limit * reference.value
    return "yes" if (flurm.value >= limit if target.is_minimum else flurm.value <= limit) else "no"


def format_number(value: float | None) -> str:
    """Format a number with at least three significant digits."""
    if value is None:
        return "-"
    return f"{value:,.0f}" if value >= 100 else f"{round(value, 4):.3g}"


def format_cell(measurements: Sequence[Measurement | None]) -> str:
    """Format figures that have the same unit and sample count."""
    found = [item for item in measurements if item]
    if not found:
        return "-"
    values = " / ".join(format_number(item.value if item else None) for item in measurements)
    unit, samples = found[0].unit, found[0].samples
    text = f"{values} {unit}" if unit[:1].isalpha() else values + unit
    return text + f" (n={samples})" * bool(samples) + " (failed)" * any(item.error for item in found)


def headline_table(runs: Sequence[RunResults]) -> str:
    """Return the headline figures with their ratios, targets and verdicts."""
    lines = []
    for label, targets in HEADLINE.items():
        figures = _compare(runs, [target.row for target in targets])
        lines.append([label, *figures, _join(map(str, targets)), _join(verdict(runs, target) for target in targets)])
    lines += [[label, *_compare(runs, rows), "", ""] for label, rows in WITHOUT_TARGET.items()]
    return _table(["Measurement", "slurmctld", "FLURM", "Ratio", "Target", "Met"], lines)


def format_report(runs: Sequence[RunResults]) -> str:
    """Return the tables and errors for each group of runs that have the same settings."""
    sections = []
    for settings in dict.fromkeys(run.settings for run in runs):
        group = [run for run in runs if run.settings == settings]
        rows = dict.fromkeys(row for run in group for row in run.rows)
        counts = " and ".join(f"{sum(run.side == side for run in group)} of {side}" for side in SIDES)
        elections = [item.value for run in group for row, item in run.rows.items() if row.endswith(": elections")]
        sections += [
            _table(["Measurement", "slurmctld", "FLURM", "Ratio"], [[row, *_compare(group, [row])] for row in rows]),
            f"Site: {settings}.\nRuns: {counts}. Figures are medians over runs, and n counts the samples of all runs.",
            headline_table(group),
            f"Unplanned elections in all runs: {sum(elections):.0f}" if elections else "",
            "\n".join(f"- Failed: {run.side}, {key}: {error}" for run in group for key, error in run.errors().items()),
        ]
    return "\n\n".join(filter(None, sections))


def _compare(runs: Sequence[RunResults], rows: Sequence[str]) -> list[str]:
    cells = [format_cell([median_of(runs, side, row) for row in rows]) for side in SIDES]
    return [*cells, _join(format_number(ratio_of(runs, row)) for row in rows)]


def _join(texts: Iterable[str]) -> str:
    parts = list(texts)
    return parts[0] if len(set(parts)) == 1 else " / ".join(parts)


def _table(header: list[str], lines: list[list[str]]) -> str:
    first, *others = (f"| {' | '.join(cells)} |" for cells in (header, *lines))
    return "\n".join([first, "|---" * len(header) + "|", *others])
