"""A job's samples as curves, in a box of 100 by 100 whose top is what the job was given, or more where it took more."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from flurm.web.pages import words
from flurm.web.pages.meter import Sample
from flurm.web.pages.rows import Row

__all__ = ["Chart", "charts_of"]


class Chart(NamedTuple):
    """`points` are those of an SVG polyline; `given_y` is where the line of what the job has lies."""

    name: str
    points: str
    given_y: float | None
    last: str
    peak: str
    given: str
    from_s: int
    to_s: int


def charts_of(samples: list[Sample], row: Row) -> list[Chart]:
    """Of CPUs and of memory; none without samples."""
    if not samples:
        return []
    cpus = [(moment_s, each.cpus) for each in samples for moment_s in (each.since_s, each.at_s)]
    memory = [(each.at_s, each.memory_mib) for each in samples]
    return [
        _chart("CPUs", cpus, row.cpus, lambda amount: f"{amount:.1f}".removesuffix(".0")),
        _chart("Memory", memory, row.memory_mib, words.memory),
    ]


def _chart(name: str, points: list[tuple[float, float]], given: int, written: Callable[[float], str]) -> Chart:
    from_s, to_s, peak = points[0][0], points[-1][0], max(amount for _, amount in points)
    top = 1.1 * max(given, peak) or 1
    if to_s == from_s:
        points, to_s = [*points, (to_s + 1, points[-1][1])], to_s + 1
    drawn = (f"{words.percent(at_s - from_s, to_s - from_s)},{100 - 100 * amount / top:.1f}" for at_s, amount in points)
    return Chart(
        name, " ".join(drawn), round(100 - 100 * given / top, 1) if given else None, written(points[-1][1]),
        written(peak), written(given) if given else "", int(from_s), int(to_s),
    )  # fmt: skip
