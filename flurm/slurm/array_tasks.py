"""Conversion of an array's pending task IDs between wire bitmaps and readable ranges."""

import re
from collections.abc import Sequence
from itertools import pairwise

from protocol.messages.job_submit import JobDescription

_MIN_STEPPED_SPAN = 10
_THROTTLE = re.compile(r"(?:.*%)?([0-9]{1,10})")
_MAX_THROTTLE = 0x7FFFFFFF


def parse_task_ids(text: str) -> list[int]:
    """Return the IDs in an array task expression: a wire bitmap (`0x..%limit`) or a list of ranges."""
    text = text.partition("%")[0]
    if text.startswith("0x"):
        return [index for index, digit in enumerate(reversed(f"{int(text, 16):b}")) if digit == "1"]
    ids: list[int] = []
    for part in filter(None, text.split(",")):
        bounds, _, step = part.partition(":")
        first, _, last = bounds.partition("-")
        ids += range(int(first), int(last or first) + 1, int(step or 1))
    return ids


def format_task_expression(text: str) -> str:
    """Convert a wire bitmap of array tasks to `0-9` or `0-90:10`. Other strings are returned unchanged."""
    if not text.startswith("0x"):
        return text
    ids = parse_task_ids(text)
    return _format_stepped_range(ids) or format_id_ranges(ids)


def format_id_ranges(ids: Sequence[int]) -> str:
    """Format ascending integers as ranges, such as `0,2-5`."""
    runs: list[list[int]] = []
    for value in ids:
        if runs and runs[-1][1] == value - 1:
            runs[-1][1] = value
        else:
            runs.append([value, value])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in runs)


def _format_stepped_range(ids: list[int]) -> str:
    """Return `first-last:step` for a long, evenly spaced sequence with gaps, otherwise an empty string."""
    steps = {after - before for before, after in pairwise(ids)}
    if len(steps) == 1 and ids[-1] - ids[0] > _MIN_STEPPED_SPAN and (step := steps.pop()) > 1:
        return f"{ids[0]}-{ids[-1]}:{step}"
    return ""


def parse_array_throttle(record: JobDescription) -> int | None:
    """Return the requested ArrayTaskThrottle, where 0 means no limit, or None if it is not set."""
    match = _THROTTLE.fullmatch(record.array_inx or "")
    return min(int(match[1]), _MAX_THROTTLE) if match else None
