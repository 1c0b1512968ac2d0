"""SVG charts of the GPUs, CPUs and memory that a job or the cluster uses.

Each chart fills a 100 by 100 box, scaled to the available amount or to the peak use if that is higher.
"""

from collections.abc import Callable
from typing import NamedTuple

from flurm.web.pages import filters
from flurm.web.pages.rows import JobRow
from flurm.web.pages.usage_sampler import UsageSample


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


def build_charts(samples: list[UsageSample], gpu_samples: list[UsageSample], row: JobRow) -> list[Chart]:
    """Return a job's charts of GPU and CPU use, leaving out those without samples."""
    charts = []
    for series, names, allocated in (
        (gpu_samples, ("GPUs", "GPU memory"), (row.gpus, 0)),
        (samples, ("CPUs", "Memory"), (row.cpus, row.memory_mib)),
    ):
        if series:
            busy = [(time_s, sample.cpus) for sample in series for time_s in (sample.since_s, sample.at_s)]
            memory = [(sample.at_s, sample.memory_mib) for sample in series]
            charts.append(build_chart(names[0], busy, allocated[0], format_decimal))
            charts.append(build_chart(names[1], memory, allocated[1], filters.format_memory))
    return charts


def format_decimal(amount: float) -> str:
    """Format an amount with one decimal, unless that is 0, or with two below 1, as for a part of a GPU."""
    return f"{round(amount, 2):g}" if amount < 1 else f"{amount:,.1f}".removesuffix(".0")


def build_chart(
    name: str, points: list[tuple[float, float]], allocated: float, format_amount: Callable[[float], str]
) -> Chart:
    """Scale (time, amount used) points into a 100 by 100 SVG chart.

    `allocated` is the amount that is available, or 0 for no line. `points` must not be empty.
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
