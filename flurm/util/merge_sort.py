"""Sorting of large collections without one long C call, which would block all other threads."""

import heapq
from collections.abc import Iterable, Iterator
from itertools import islice

RUN_LENGTH = 8192


def merge_sorted[K: (int, str)](items: Iterable[K]) -> Iterator[K]:
    """Iterate over `items` in ascending order, by sorting short runs and merging them lazily."""
    remaining, runs = iter(items), []
    while run := sorted(islice(remaining, RUN_LENGTH)):
        runs.append(run)
    return iter(heapq.merge(*runs))
