"""SVG charts of a job's CPU and memory use.

Each chart fills a 100 by 100 box, scaled to the job's allocation or to its peak use if that is higher.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from flurm.web.pages import filters
from flurm.web.pages.rows import JobRow
from flurm.web.pages.usage_sampler import UsageSample

__all__ = ["Chart", "build_charts"]


class Chart(NamedTuple):
    """The template data of a usage chart.

    `points` is an SVG polyline. `allocated_y` is the position of the allocation line, or None if there is none.
    """

    name: str
    points: str
    allocated_y: float | None
    last: str
    peak: str
    allocated: str
    from_s: int
    to_s: int


def build_charts(samples: list[UsageSample], row: JobRow) -> list[Chart]:
    """Return a job's CPU and memory charts, or an empty list if there are no samples."""
    if not samples:
        return []
    cpus = [(time_s, sample.cpus) for sample in samples for time_s in (sample.since_s, sample.at_s)]
    memory = [(sample.at_s, sample.memory_mib) for sample in samples]
    return [
        _build_chart("CPUs", cpus, row.cpus, lambda amount: f"{amount:.1f}".removesuffix(".0")),
        _build_chart("Memory", memory, row.memory_mib, filters.format_memory),
    ]


def _build_chart(
    name: str, points: list[tuple[float, float]], allocated: int, format_amount: Callable[[float], str]
) -> Chart:
    """Scale a job's (time, amount used) points into a 100 by 100 SVG chart.

    `allocated` is the amount that the job holds, or 0 for no allocation line. `points` must not be empty.
    """
    from_s, to_s, peak = points[0][0], points[-1][0], max(amount for _, amount in points)
    top = 1.1 * max(allocated, peak) or 1
    if to_s == from_s:
        points, to_s = [*points, (to_s + 1, points[-1][1])], to_s + 1
    coordinates = (
        f"{filters.percent(at_s - from_s, to_s - from_s)},{100 - 100 * amount / top:.1f}" for at_s, amount in points
    )
    return Chart(
        name,
        " ".join(coordinates),
        round(100 - 100 * allocated / top, 1) if allocated else None,
        format_amount(points[-1][1]),
        format_amount(peak),
        format_amount(allocated) if allocated else "",
        int(from_s),
        int(to_s),
    )
