"""The benchmark's figures, computed from the logs that the jobs wrote, and the report that compares the sides."""

import itertools
import statistics
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bench.node_faults.plan import TICK_S

ACTIVE_S = 2
"""A run counts as still active if it wrote a line this shortly before the benchmark ended."""


class Line(NamedTuple):
    """A line of a job's log. `event` is "start", "tick" or "checkpoint", and `progress` counts ticks of work."""

    time_s: float
    run: int
    rank: int
    node: str
    event: str
    progress: int


class JobScore(NamedTuple):
    """A job's useful and lost node time, the time during which its runs overlapped, and its runs after the first."""

    useful_s: float
    lost_s: float
    overlap_s: float
    reruns: int


class Recovery(NamedTuple):
    """The time from a power loss to the next run, or to the end of the benchmark if there was no next run."""

    seconds: float
    has_rerun: bool = True


class Result(NamedTuple):
    """One side's final job states, job scores, and recoveries by probe partition."""

    states: Counter[str]
    scores: list[JobScore]
    recoveries: dict[str, list[Recovery]]


def parse_log(text: str) -> list[Line]:
    """Return the complete lines of a job's log."""
    return [
        Line(float(time_s), int(run), int(rank), node, event, int(progress))
        for time_s, run, rank, node, event, progress in map(str.split, text.split("\n")[:-1])
    ]


def find_start(lines: Sequence[Line], after_run: int = -1) -> list[Line]:
    """Return the start lines, by rank, of the first later run in which both ranks started, or an empty list."""
    for run in sorted({line.run for line in lines if line.run > after_run}):
        starts = {line.rank: line for line in lines if line.run == run and line.event == "start"}
        if len(starts) == 2:
            return [starts[0], starts[1]]
    return []


def score_job(lines: Sequence[Line], end_s: float) -> JobScore:
    """Score a job's log up to `end_s`. Work is useful once, if it is in a checkpoint or in a run that is active."""
    lines = [line for line in lines if line.time_s <= end_s]
    kept = max(
        (line.progress for line in lines if line.event == "checkpoint" or line.time_s > end_s - ACTIVE_S), default=0
    )
    ticks = [line for line in lines if line.event == "tick"]
    useful = len({(line.rank, line.progress) for line in ticks if 0 < line.progress <= kept})
    reruns = max((line.run for line in lines), default=0)
    return JobScore(useful * TICK_S, (len(ticks) - useful) * TICK_S, _overlap_s(lines), reruns)


def _overlap_s(lines: Sequence[Line]) -> float:
    times = [[line.time_s for line in lines if line.run == run] for run in {line.run for line in lines}]
    spans = [(min(run), max(run)) for run in times]
    intervals = itertools.pairwise(sorted(itertools.chain(*spans)))
    return sum(end - start for start, end in intervals if sum(first <= start < last for first, last in spans) > 1)


def format_recoveries(recoveries: Sequence[Recovery]) -> str:
    """Return the median and the maximum. An unfinished wait is shown if it already exceeds that maximum."""
    times = [item.seconds for item in recoveries if item.has_rerun]
    parts = [f"{statistics.median(times):.1f} / {max(times):.1f} s (n={len(times)})"] if times else []
    parts += [f"no rerun in {item.seconds:.0f} s" for item in recoveries if item.seconds > max(times, default=0)]
    return ", then ".join(parts) or "no sample"


def format_report(results: Mapping[str, Result]) -> str:
    """Return a Markdown table with one column for each side."""
    columns = [{"Measurement": label} | _format_column(result) for label, result in results.items()]
    rows = [f"| {name} | {' | '.join(column[name] for column in columns)} |" for name in columns[0]]
    return "\n".join([rows[0], "|---" * (len(columns) + 1) + "|", *rows[1:]])


def _format_column(result: Result) -> dict[str, str]:
    states, scores, recoveries = result
    return {
        "Completed jobs": f"{states['COMPLETED']} of {states.total()}",
        "Failed jobs": str(sum(states[state] for state in ("FAILED", "NODE_FAIL", "TIMEOUT", "CANCELLED"))),
        "Reruns": str(sum(score.reruns for score in scores)),
        "Useful node time": f"{sum(score.useful_s for score in scores):,.0f} s",
        "Lost node time": f"{sum(score.lost_s for score in scores):,.0f} s",
        "Two runs of a job at once": f"{sum(score.overlap_s for score in scores):.1f} s",
        "Power loss of the batch host to next run, median / max": format_recoveries(recoveries["batch"]),
        "Power loss of the other node to next run, median / max": format_recoveries(recoveries["other"]),
    }
