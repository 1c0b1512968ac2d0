"""The first of growing offers that is enough, found without trying all before it.

Leaf switches are added, or running jobs thought away, until a job fits. Each try looks at all nodes on offer, and a
wide job would have hundreds of them made.
"""

from collections.abc import Callable, Iterable
from typing import TypeVar

ONE_BY_ONE = 8
"""Most searches end within so many tries."""

Offer = TypeVar("Offer")
Found = TypeVar("Found")


def first_enough(offers: Iterable[Offer], attempt: Callable[[Offer], Found | None]) -> Found | None:
    """What the attempt gives for the first offer for which it gives anything. Each offer holds those before it.

    Their numbers are doubled until one is enough, and those that were passed over are halved then.
    """
    passed: list[Offer] = []
    for number, offer in enumerate(offers, 1):
        if number > ONE_BY_ONE and number.bit_count() > 1:
            passed.append(offer)
        elif (found := attempt(offer)) is not None:
            return _earliest(passed, attempt, found)
        else:
            passed.clear()
    found = attempt(passed.pop()) if passed else None
    return None if found is None else _earliest(passed, attempt, found)


def _earliest(offers: list[Offer], attempt: Callable[[Offer], Found | None], found: Found) -> Found:
    while offers:
        middle = len(offers) // 2
        if (earlier := attempt(offers[middle])) is None:
            offers = offers[middle + 1 :]
        else:
            offers, found = offers[:middle], earlier
    return found
