"""Sorting of large collections without one long C call, which would block all other threads."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TypeVar

RUN_LENGTH = 8192

K = TypeVar("K", int, str)


def merge_sorted(items: Iterable[K]) -> Iterator[K]:
    """Iterate over `items` in ascending order, by sorting short runs and merging them lazily."""
    remaining, runs = iter(items), []
    while run := sorted(islice(remaining, RUN_LENGTH)):
        runs.append(run)
    return iter(heapq.merge(*runs))
