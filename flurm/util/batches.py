"""Processing of long sequences of similar records, in batches and once for each distinct value."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, repeat
from operator import attrgetter

_SAMPLE_SIZE = 100
"""If most of this many first items differ, looking for equal ones would cost more than it saves."""


def batched[T](items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Yield the items in lists of at most `size`."""
    remaining = iter(items)
    while batch := list(islice(remaining, size)):
        yield batch


def map_distinct[R](
    function: Callable[..., R], items: Sequence[object], reads: Sequence[str], *args: object
) -> list[R]:
    """Return `function(item, *args)` for each item, calling it once for the items that agree in what it `reads`.

    The attributes named in `reads` must be hashable. If there are none, the function is called for every item.
    """
    constants = [repeat(arg) for arg in args]
    if not reads or _mostly_differ(items[:_SAMPLE_SIZE], reads):
        return list(map(function, items, *constants))
    keys = list(map(attrgetter(*reads), items))
    examples = dict(zip(keys, items, strict=True))
    results = dict(zip(examples, map(function, examples.values(), *constants), strict=True))
    return list(map(results.__getitem__, keys))


def _mostly_differ(items: Sequence[object], names: Sequence[str]) -> bool:
    return 2 * len(set(map(attrgetter(*names), items))) > len(items)
