"""Turning the lines of `metrics.jsonl` into last values and thinned curves.

Lines are added in blocks and metric by metric, which leaves most of the work on each point to built-in functions.
`curve_steps` decides where the points belong, and `curve_buckets` thins them.
"""

import json
import math
import re
from collections.abc import Iterator
from itertools import chain, compress, islice
from typing import Any

import msgspec
from msgspec.structs import replace

from protocol.curve_buckets import thin
from protocol.curve_steps import add_steps
from protocol.curves import MAX_CURVES, MAX_VALUES, Curve, Curves, ReadCurves, Value

AXES = ("step", "global_step", "_step", "iteration", "iter", "epoch")
"""The first of these in a metric's first line gives the positions of its points. They have no curves of their own."""
MAX_TEXT_CHARS, MAX_OBJECTS_TRIED = 200, 50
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
    curves = {name: thin(summary.curves[name], request.max_buckets) for name in names[: request.max_curves]}
    return replace(summary, curves={name: replace(curve, counter=None) for name, curve in curves.items()})


def _parse_lines(data: bytes) -> tuple[list[Row], int]:
    """Return the flattened objects, and the number of lines that are none."""
    try:
        rows, invalid = _decoder.decode_lines(data), 0
    except ValueError, RecursionError:  # This decoder also refuses the NaN that Python writes.
        parsed = [row for line in data.splitlines() if line.strip() for row in _parse_joined(line)]
        rows = [row for row in parsed if row is not None]
        invalid = len(parsed) - len(rows)
    if invalid or data.count(b"{") > len(rows):
        rows = [dict(_flatten(row)) for row in rows]
    return rows, invalid


def _parse_joined(line: bytes) -> list[Row | None]:
    """Parse a line, which may be one that a kill has torn, with the first line of the next run appended to it."""
    if (row := _parse_line(line)) is None and line.startswith((b"{", b"\0")):  # A power failure can leave zeros.
        for brace in islice(re.finditer(rb"(?<=.)\{", line), MAX_OBJECTS_TRIED):
            if (appended := _parse_line(line[brace.start() :])) is not None:
                return [_parse_line(line[: brace.start()]), appended]
    return [row]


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
    epochs: list[Any]
    xs, ys = [row.get(curve.axis) for row in rows] if curve.axis else line_numbers, [row[key] for row in rows]
    epochs = [None] * len(rows) if curve.axis in ("", "epoch") else _list_epochs(rows)
    if not (_are_finite(xs) and _are_finite(ys)):
        xs, ys = list(map(_to_number, xs)), list(map(_to_number, ys))
        curve.not_finite += sum(y is not None and not _is_finite(y) for y in ys)
        is_point = [_is_finite(x) and _is_finite(y) for x, y in zip(xs, ys, strict=True)]
        xs, ys, epochs = list(compress(xs, is_point)), list(compress(ys, is_point)), list(compress(epochs, is_point))
    if ys:
        add_steps(curve, xs, epochs, ys, _find_first_step(summary, curve, xs[0]))


def _find_first_step(summary: Curves, curve: Curve, next_step: float) -> float:
    """Return the step to which a counter within epochs would return, judging by all metrics."""
    if curve.axis in ("epoch", "global_step"):
        return -math.inf
    firsts = [other.first[0] for other in summary.curves.values() if other.axis == curve.axis and other.buckets]
    return min(firsts if curve.buckets else [next_step, *firsts])


def _list_epochs(rows: list[Row]) -> list[Any]:
    """Return the epoch of each row, or None for a row without one that is a number."""
    epochs = [row.get("epoch") for row in rows]
    if epochs.count(None) == len(epochs) or _are_finite(epochs):
        return epochs
    return [number if _is_finite(number) else None for number in map(_to_number, epochs)]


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
