"""The thinned points of a curve.

A curve keeps at most `MAX_BUCKETS` buckets of equally many points. When it would have more, neighbors are merged and
the stride doubles. Each bucket keeps its extremes, so a spike stays visible however long the series gets.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import batched
from operator import attrgetter

from msgspec.structs import replace

from protocol.curves import MAX_BUCKETS, Bucket, Curve


def thin(curve: Curve, max_buckets: int) -> Curve:
    """Return a curve with at most so many buckets."""
    buckets, stride = curve.buckets, curve.stride
    while len(buckets) > max_buckets:
        buckets, stride = [_merge(*pair) for pair in batched(buckets, 2, strict=False)], 2 * stride
    return replace(curve, buckets=buckets, stride=stride)


def drop_from(curve: Curve, x: float, *, keeps_mixed: bool) -> None:
    """Remove the points from a position on. The two buckets around it may have points from both sides."""
    kept = bisect_left(curve.buckets, x, key=attrgetter("x"))
    if curve.stride > 1:
        kept = kept + 1 if keeps_mixed else max(0, kept - 1)
    del curve.buckets[kept:]
    if not curve.buckets:
        curve.stride = 1


def drop_before(curve: Curve, x: float, shift: float) -> None:
    """Remove the points before a position and a bucket that may have some of them, and move the rest to the left."""
    kept = [replace(bucket, x=bucket.x - shift) for bucket in curve.buckets if bucket.x >= x]
    curve.buckets = kept[1:] if curve.stride > 1 else kept


def add_points(curve: Curve, xs: Sequence[float], ys: Sequence[float]) -> None:
    """Append one or more points."""
    if not curve.buckets:
        curve.first = float(xs[0]), float(ys[0])
    start = 0
    while start < len(ys):
        is_last_open = bool(curve.buckets) and curve.buckets[-1].count < curve.stride
        if not is_last_open and len(curve.buckets) >= MAX_BUCKETS:
            thinned = thin(curve, MAX_BUCKETS // 2)
            curve.buckets, curve.stride = thinned.buckets, thinned.stride
        end = start + curve.stride - (curve.buckets[-1].count if is_last_open else 0)
        values = ys[start:end]
        count = len(values)
        bucket = Bucket(count, sum(xs[start:end]) / count, sum(values) / count, float(min(values)), float(max(values)))
        curve.buckets.append(_merge(curve.buckets.pop(), bucket) if is_last_open else bucket)
        start = end
    curve.last = float(xs[-1]), float(ys[-1])


def _merge(first: Bucket, second: Bucket | None = None) -> Bucket:
    if second is None:
        return first
    count = first.count + second.count
    weight = second.count / count
    return Bucket(
        count,
        first.x + weight * (second.x - first.x),
        first.mean + weight * (second.mean - first.mean),
        min(first.low, second.low),
        max(first.high, second.high),
    )
