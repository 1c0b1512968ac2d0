"""Markdown reports: the headline table with FLURM's targets, and a table of all measurements."""

import statistics
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from bench.site_load.options import BASELINE, LARGE_SITE, SIDES, Options
from bench.site_load.results import Measurement, RunResults


class Target(NamedTuple):
    """A limit on FLURM's figure divided by slurmctld's or, with `is_percentage`, on FLURM's figure itself."""

    row: str
    limit: float
    is_minimum: bool = False
    is_percentage: bool = False

    def __str__(self) -> str:
        return f"{'≥' if self.is_minimum else '≤'} {self.limit:g}{'%' * self.is_percentage}"


LATENCIES = {"job end to next start": "Job end to next start", "submission to start": "Submission to start"}
LARGE_SITE_LIMIT = 3
"""The limit on the large site's median start latency, as a multiple of FLURM's on the default site."""
LARGE_SQUEUE_MS = 5000
HEADLINE = {
    "Submissions into the full queue, 8 clients": [Target("burst: submissions, rate", 1.2, is_minimum=True)],
    "Submissions into an empty queue, 8 clients": [Target("empty: submissions, rate", 0.9, is_minimum=True)],
    "Cancellations, 8 clients": [Target("burst: cancellations, rate", 1, is_minimum=True)],
    "Short jobs completed": [Target("short: jobs, rate", 1, is_minimum=True)],
    "First `squeue` / `sprio` / `sinfo`, controller CPU": [
        Target(f"requests: {query}, first, controller CPU", 1) for query in ("squeue", "sprio", "sinfo")
    ],
    "`sshare`, controller CPU": [Target("requests: sshare, repeated, controller CPU", 3)],
    "Own `squeue` / `sbatch`, whole command": [Target("clients: squeue, p50", 1.5), Target("clients: sbatch, p50", 2)],
    **{
        f"{label}, p50 / p99": [Target(f"busy: {name}, p50", 0.02), Target(f"busy: {name}, p99", 0.3)]
        for name, label in LATENCIES.items()
    },
    "Peak memory of the controller's processes": [Target("busy: peak memory, controller", 2.5)],
    "Pending jobs with an expected start": [Target("busy: jobs with an expected start", 1, is_minimum=True)],
    "`sbatch` under load, p99": [Target("busy: sbatch, p99", 0.1)],
    "Utilization": [Target("busy: utilization", 95, is_minimum=True, is_percentage=True)],
}
OTHER_PHASES = {
    "End of a job on all nodes": [Target("wide: job end", 1)],
    "`kill -9` to first job start": [Target("restart: first job start", 1)],
}
"""Targets that are shown only if their phase has run."""
WITHOUT_TARGET = {
    "`squeue` / `squeue -j` / `sinfo` / `sshare` right after the backlog, controller CPU": [
        f"requests: {query}, right after the backlog, controller CPU"
        for query in ("squeue", "squeue -j", "sinfo", "sshare")
    ],
    "Controller CPU per short job": ["short: jobs, CPU per job, controller"],
    "CPU of the rest of the host during the load, which should be near 0": ["busy: CPU, rest of the host"],
    "`srun true` in a running job, p50 / p99": ["busy: srun, p50", "busy: srun, p99"],
}
MAX_REGRESSION = 0.1
"""The share by which a figure may be worse than the baseline's."""
COSTS = (
    *(
        f"{row}, CPU per job, controller"
        for row in ("empty: submissions", "burst: submissions", "burst: cancellations")
    ),
    "short: jobs, CPU per job, controller",
    "fill: memory",
)
"""The rows that are compared with the baseline besides those with a target. They vary less than the rates."""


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


def _has_failed(runs: Sequence[RunResults], row: str) -> bool:
    # The phases after a failed `setup` or `fill` are unfinished too.
    return any({row, row.partition(":")[0]} & run.errors().keys() for run in runs)


def verdict(runs: Sequence[RunResults], target: Target) -> str:
    """Return "yes" or "no", "failed" if any run had an error that affects the row, or "-" if a figure is missing."""
    if _has_failed(runs, target.row):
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
    return f"{value:,.0f}" if abs(value) >= 100 else f"{round(value, 4):.3g}"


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
    lines, measured = [], {row for run in runs for row in run.rows}
    others = {label: targets for label, targets in OTHER_PHASES.items() if targets[0].row in measured}
    for label, targets in (HEADLINE | others).items():
        figures = _compare(runs, [target.row for target in targets])
        lines.append([label, *figures, _join(map(str, targets)), _join(verdict(runs, target) for target in targets)])
    lines += [[label, *_compare(runs, rows), "", ""] for label, rows in WITHOUT_TARGET.items()]
    return _table(["Measurement", "slurmctld", "FLURM", "Ratio", "Target", "Met"], lines)


def large_site_table(default: Sequence[RunResults], large: Sequence[RunResults]) -> str:
    """Compare FLURM's start latency on the large site with that on the default site, and tell if squeue answered."""
    lines = []
    for name, label in LATENCIES.items():
        row = f"busy: {name}, p50"
        before, after = median_of(default, "flurm", row), median_of(large, "flurm", row)
        ratio = after.value / before.value if before and after else None
        met = "-" if ratio is None else "yes" if ratio <= LARGE_SITE_LIMIT else "no"
        met = "failed" if _has_failed([*(run for run in default if run.side == "flurm"), *large], row) else met
        figures = format_cell([before]), format_cell([after]), format_number(ratio)
        lines.append([f"{label}, p50", *figures, f"≤ {LARGE_SITE_LIMIT}", met])
    for label, row in (("First `squeue`", "before the load"), ("Slowest `squeue` under load", "p99")):
        before, after = (median_of(runs, "flurm", f"busy: squeue, {row}") for runs in (default, large))
        met = "yes" if after and not after.error else "no"
        lines.append([label, format_cell([before]), format_cell([after]), "", "answers", met])
    before, after = (median_of(runs, "flurm", "busy: own squeue, before the load") for runs in (default, large))
    met = "-" if after is None else "failed" if after.error else "yes" if after.value <= LARGE_SQUEUE_MS else "no"
    lines.append(["Own `squeue`", format_cell([before]), format_cell([after]), "", f"≤ {LARGE_SQUEUE_MS:,} ms", met])
    return _table(["Measurement", "Default site", "Large site", "Ratio", "Target", "Met"], lines)


def baseline_table(runs: Sequence[RunResults]) -> str:
    """Compare FLURM with the release given by --against, in each row that both have measured."""
    targets = [target for group in (HEADLINE | OTHER_PHASES).values() for target in group]
    lines = []
    for row, is_minimum in (
        {target.row: target.is_minimum for target in targets} | dict.fromkeys(COSTS, False)
    ).items():
        if (before := median_of(runs, BASELINE, row)) and (after := median_of(runs, "flurm", row)):
            loss = before.value - after.value if is_minimum else after.value - before.value
            met = "failed" if _has_failed(runs, row) else "yes" if loss <= MAX_REGRESSION * before.value else "no"
            ratio = after.value / before.value if before.value else None
            lines.append([row, format_cell([before]), format_cell([after]), format_number(ratio), met])
    return _table(["Measurement", "Baseline", "FLURM", "Ratio", f"At most {MAX_REGRESSION:.0%} worse"], lines)


def format_report(runs: Sequence[RunResults]) -> str:
    """Return the tables and errors for each group of runs that have the same settings."""
    sections, large_settings = [], Options(**LARGE_SITE).describe()
    default = [run for run in runs if run.settings == Options().describe()]
    for settings in dict.fromkeys(run.settings for run in runs):
        group = [run for run in runs if run.settings == settings]
        rows = dict.fromkeys(row for run in group for row in run.rows)
        counts = " and ".join(f"{_count_runs(group, side)} of {side}" for side in SIDES)
        elections = [item.value for run in group for row, item in run.rows.items() if row.endswith(": elections")]
        sections += [
            _table(["Measurement", "slurmctld", "FLURM", "Ratio"], [[row, *_compare(group, [row])] for row in rows]),
            f"Site: {settings}.\nRuns: {counts}. Figures are medians over runs, and n counts the samples of all runs.",
            large_site_table(default, group) if settings == large_settings else headline_table(group),
            baseline_table(group) if _count_runs(group, BASELINE) else "",
            f"Unplanned elections in all runs: {sum(elections):.0f}" if elections else "",
            "\n".join(f"- Failed: {run.side}, {key}: {error}" for run in group for key, error in run.errors().items()),
        ]
    return "\n\n".join(filter(None, sections))


def _count_runs(runs: Sequence[RunResults], side: str) -> int:
    return max(Counter(run.stage for run in runs if run.side == side).values(), default=0)


def _compare(runs: Sequence[RunResults], rows: Sequence[str]) -> list[str]:
    cells = [format_cell([median_of(runs, side, row) for row in rows]) for side in SIDES]
    return [*cells, _join(format_number(ratio_of(runs, row)) for row in rows)]


def _join(texts: Iterable[str]) -> str:
    parts = list(texts)
    return parts[0] if len(set(parts)) == 1 else " / ".join(parts)


def _table(header: list[str], lines: list[list[str]]) -> str:
    first, *others = (f"| {' | '.join(cells)} |" for cells in (header, *lines))
    return "\n".join([first, "|---" * len(header) + "|", *others])
