"""What is left of an array: a bitmap on the wire, ranges for people."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

__all__ = ["as_written", "ranges", "task_ids"]

_SHORTEST_STEPPED = 10


def task_ids(text: str) -> list[int]:
    """The numbers in an array's task expression, which is a bitmap `0x..%limit` on the wire, or plain ranges."""
    text = text.partition("%")[0]
    if text.startswith("0x"):
        return [index for index, digit in enumerate(reversed(f"{int(text, 16):b}")) if digit == "1"]
    found: list[int] = []
    for part in filter(None, text.split(",")):
        ends, _, step = part.partition(":")
        first, _, last = ends.partition("-")
        found += range(int(first), int(last or first) + 1, int(step or 1))
    return found


def as_written(text: str) -> str:
    """A task expression as people write it: `0-9`, `0-90:10`."""
    if not text.startswith("0x"):
        return text
    ids = task_ids(text)
    return _regular(ids) or ranges(ids)


def ranges(ids: Sequence[int]) -> str:
    """Numbers in their order as text: `0,2-5`."""
    runs: list[list[int]] = []
    for each in ids:
        if runs and runs[-1][1] == each - 1:
            runs[-1][1] = each
        else:
            runs.append([each, each])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in runs)


def _regular(ids: list[int]) -> str:
    steps = {after - before for before, after in pairwise(ids)}
    if len(steps) == 1 and ids[-1] - ids[0] > _SHORTEST_STEPPED and (step := steps.pop()) > 1:
        return f"{ids[0]}-{ids[-1]}:{step}"
    return ""
