"""Turning the lines of `metrics.jsonl` into last values and thinned curves.

A curve keeps at most `MAX_BUCKETS` buckets of equally many points. When it would have more, neighbors are merged and
the stride doubles. Each bucket keeps its extremes, so a spike stays visible however long the series gets. Lines are
added in blocks and metric by metric, which leaves the work on each point to built-in functions.
"""

import json
import math
import re
from collections.abc import Iterator, Sequence
from itertools import batched, chain, compress
from typing import Any

import msgspec

from protocol.curves import MAX_BUCKETS, MAX_CURVES, MAX_VALUES, Bucket, Curve, Curves, ReadCurves, Value

AXES = ("step", "global_step", "_step", "iteration", "iter", "epoch")
"""The first of these in a metric's first line gives the positions of its points. They have no curves of their own."""
MAX_TEXT_CHARS = 200
MAX_NUMBER = 1e150
"""Anything larger counts as infinite, so that no sum or chart overflows."""
_NUMBERS = {int, float}
_NUMBER_AS_TEXT = re.compile(r"[-+]?(?:[0-9]{1,30}(?:\.[0-9]{0,30})?(?:[eE][-+]?[0-9]{1,3})?|nan|inf)")
_decoder = msgspec.json.Decoder(dict[str, Any])

Row = dict[str, Any]


def split_whole_lines(data: bytes) -> bytes:
    """Return `data` without a last line that is still being written. A complete object needs no newline."""
    end = max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
    rest = data[end:]
    return data if rest.rstrip().endswith(b"}") and _parse_line(rest) is not None else data[:end]


def add_lines(summary: Curves, data: bytes) -> None:
    """Add whole lines to the summary of a file."""
    rows, invalid = _parse_lines(data)
    numbers = range(summary.lines + 1, summary.lines + len(rows) + 1)
    summary.lines += len(rows)
    summary.invalid_lines += invalid
    for key in dict.fromkeys(chain.from_iterable(rows)):
        name = _to_text(key)
        if name not in summary.values and len(summary.values) >= MAX_VALUES:
            summary.has_more_names = True
            continue
        has_key = [key in row for row in rows]
        own_rows = list(compress(rows, has_key))
        if not isinstance(last := own_rows[-1][key], list):
            summary.values[name] = _to_value(last)
        if key not in AXES:
            _add_metric(summary, key, own_rows, list(compress(numbers, has_key)))


def select_curves(summary: Curves, request: ReadCurves) -> Curves:
    """Return a summary with only the requested curves, in the requested resolution."""
    names = [name for name in summary.curves if request.max_buckets and request.only in ("", name)]
    curves = {name: _thin(summary.curves[name], request.max_buckets) for name in names[: request.max_curves]}
    return msgspec.structs.replace(summary, curves=curves)


def _thin(curve: Curve, max_buckets: int) -> Curve:
    """Return a curve with at most so many buckets."""
    buckets, stride = curve.buckets, curve.stride
    while len(buckets) > max_buckets:
        buckets, stride = [_merge(*pair) for pair in batched(buckets, 2, strict=False)], 2 * stride
    return msgspec.structs.replace(curve, buckets=buckets, stride=stride)


def _parse_lines(data: bytes) -> tuple[list[Row], int]:
    """Return the flattened objects, and the number of lines that are none."""
    try:
        rows, invalid = _decoder.decode_lines(data), 0
    except ValueError, RecursionError:  # This decoder also refuses the NaN that Python writes.
        parsed = [_parse_line(line) for line in data.splitlines() if line.strip()]
        rows = [row for row in parsed if row is not None]
        invalid = len(parsed) - len(rows)
    if invalid or data.count(b"{") > len(rows):
        rows = [dict(_flatten(row)) for row in rows]
    return rows, invalid


def _parse_line(line: bytes) -> Row | None:
    try:
        row = json.loads(line.decode("utf-8-sig", errors="replace"))
    except ValueError, RecursionError:
        return None
    return row if isinstance(row, dict) else None


def _flatten(row: Row, prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in row.items():
        if not isinstance(value, dict):
            yield prefix + key, value
        elif len(prefix) < MAX_TEXT_CHARS:
            yield from _flatten(value, f"{prefix}{key}.")


def _to_text(text: str) -> str:
    return text[:MAX_TEXT_CHARS].encode(errors="replace").decode()


def _to_value(value: Value) -> Value:
    """Return a value that strict JSON and MessagePack can hold."""
    is_huge = isinstance(value, int) and abs(value) >= 1 << 63
    if isinstance(value, str) or is_huge or (isinstance(value, float) and not math.isfinite(value)):
        return _to_text(str(value))
    return value


def _add_metric(summary: Curves, key: str, rows: list[Row], line_numbers: list[int]) -> None:
    """Extend a metric's curve with the rows that have it. Values that are no numbers are skipped."""
    if (curve := summary.curves.get(name := _to_text(key))) is None:
        if (first := next((row for row in rows if _to_number(row[key]) is not None), None)) is None:
            return
        if len(summary.curves) >= MAX_CURVES:
            summary.has_more_names = True
            return
        curve = summary.curves[name] = Curve(
            next((axis for axis in AXES if _is_finite(_to_number(first.get(axis)))), "")
        )
    xs: list[Any]
    xs, ys = [row.get(curve.axis) for row in rows] if curve.axis else line_numbers, [row[key] for row in rows]
    if not (_are_finite(xs) and _are_finite(ys)):
        xs, ys = list(map(_to_number, xs)), list(map(_to_number, ys))
        curve.not_finite += sum(y is not None and not _is_finite(y) for y in ys)
        is_point = [_is_finite(x) and _is_finite(y) for x, y in zip(xs, ys, strict=True)]
        xs, ys = list(compress(xs, is_point)), list(compress(ys, is_point))
    if ys:
        _add_points(curve, xs, ys)


def _to_number(value: Any) -> float | None:
    """Return a number, also if a program has formatted it as text, or else None."""
    if isinstance(value, str):
        return float(value) if _NUMBER_AS_TEXT.fullmatch(value) else None
    return value if type(value) in _NUMBERS else None


def _is_finite(value: Any) -> bool:
    return type(value) in _NUMBERS and abs(value) < MAX_NUMBER


def _are_finite(values: list[Any]) -> bool:
    """Return the same as `all(map(_is_finite, values))`, several times faster. NaN makes the sum NaN."""
    is_bounded = set(map(type, values)) <= _NUMBERS and min(values) > -MAX_NUMBER and max(values) < MAX_NUMBER
    return is_bounded and not math.isnan(sum(values))


def _add_points(curve: Curve, xs: Sequence[Any], ys: Sequence[Any]) -> None:
    if not curve.buckets:
        curve.first = float(xs[0]), float(ys[0])
    start = 0
    while start < len(ys):
        is_last_open = bool(curve.buckets) and curve.buckets[-1].count < curve.stride
        if not is_last_open and len(curve.buckets) >= MAX_BUCKETS:
            thinned = _thin(curve, MAX_BUCKETS // 2)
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
