"""SVG charts of the curves in `metrics.jsonl`. Each fills a box of 1000 by 1000, scaled to its finite values."""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from flurm.client.sweeps.results import format_value
from protocol.curves import Curve, Curves

SIZE = 1000


class Line(NamedTuple):
    """One job's curve. `band` is the polygon between the extremes of a thinned one, or ""."""

    label: str
    points: str
    band: str
    last: str


class CurveChart(NamedTuple):
    """The lines of one metric, with the texts at the ends of its axes."""

    name: str
    axis: str
    lines: list[Line]
    x_range: tuple[str, str]
    y_range: tuple[str, str]
    not_finite: int
    lacks_low_values: bool
    """Whether a logarithmic scale has no place for some points."""


class _Scale(NamedTuple):
    low: float
    high: float
    is_log: bool

    @classmethod
    def covering(cls, values: list[float], *, is_log: bool = False) -> _Scale:
        return cls(min(values, default=0), max(values, default=0), is_log)

    def place(self, value: float) -> int:
        low, high = self.low, self.high
        if self.is_log:
            low, high, value = math.log(low), math.log(high), math.log(value)
        return round(SIZE * (value - low) / (high - low)) if high > low else SIZE // 2

    @property
    def labels(self) -> tuple[str, str]:
        low, high = (f"{end:,.0f}" if end % 1 == 0 and abs(end) < 1e12 else f"{end:.4g}" for end in self[:2])
        return (low, high) if low != high or self.low == self.high else (repr(self.low), repr(self.high))


def build_curve_charts(files: Mapping[str, Curves], *, has_bands: bool, is_log: bool = False) -> list[CurveChart]:
    """Return a chart for each metric, with a line for each file, given by its label. Bands suit a single file."""
    by_metric = defaultdict[tuple[str, str], dict[str, Curve]](dict)
    for label, content in files.items():
        for name, curve in content.curves.items():
            by_metric[name, curve.axis][label] = curve
    return [_build_chart(name, axis, curves, files, has_bands, is_log) for (name, axis), curves in by_metric.items()]


def _build_chart(
    name: str, axis: str, curves: dict[str, Curve], files: Mapping[str, Curves], has_bands: bool, is_log: bool
) -> CurveChart:
    means = {label: _list_points(curve) for label, curve in curves.items()}
    bands = {label: _list_band(curve) if has_bands and curve.stride > 1 else [] for label, curve in curves.items()}
    everything = [point for points in (*means.values(), *bands.values()) for point in points]
    floor = 0 if is_log else -math.inf
    heights = [y for _, y in everything if y > floor]
    across, up = _Scale.covering([x for x, _ in everything]), _Scale.covering(heights, is_log=is_log)

    def format_points(points: Iterable[tuple[float, float]]) -> str:
        return " ".join(f"{across.place(x)},{SIZE - up.place(y)}" for x, y in points if y > floor)

    lines = [
        Line(
            label, format_points(means[label]), format_points(bands[label]), format_value(files[label].values.get(name))
        )
        for label in curves
    ]
    not_finite = sum(curve.not_finite for curve in curves.values())
    return CurveChart(name, axis or "line", lines, across.labels, up.labels, not_finite, len(heights) < len(everything))


def _list_points(curve: Curve) -> list[tuple[float, float]]:
    """Return the mean of each bucket between the first and last points, which also make a dot of a single point."""
    return [curve.first, *((bucket.x, bucket.mean) for bucket in curve.buckets), curve.last] if curve.buckets else []


def _list_band(curve: Curve) -> list[tuple[float, float]]:
    return [*((b.x, b.high) for b in curve.buckets), *((b.x, b.low) for b in reversed(curve.buckets))]
