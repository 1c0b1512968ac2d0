"""Exponential search for the first sufficient candidate in a growing sequence.

It is used to add leaf switches or preemption victims until a job fits. Each attempt scans all candidate nodes, and a
linear search would need hundreds of attempts for a wide job.
"""

from collections.abc import Callable, Iterable

LINEAR_ATTEMPTS = 8
"""Most searches end within this many attempts."""


def first_sufficient[Candidate, Result](
    candidates: Iterable[Candidate], attempt: Callable[[Candidate], Result | None]
) -> Result | None:
    """Return the result of `attempt` for the first candidate for which it is not None, if any.

    Each candidate must include all earlier ones. The position doubles until an attempt succeeds, and the skipped
    candidates are then bisected.
    """
    skipped: list[Candidate] = []
    for number, candidate in enumerate(candidates, 1):
        if number > LINEAR_ATTEMPTS and number.bit_count() > 1:
            skipped.append(candidate)
        elif (result := attempt(candidate)) is not None:
            return _bisect_skipped(skipped, attempt, result)
        else:
            skipped.clear()
    result = attempt(skipped.pop()) if skipped else None
    return None if result is None else _bisect_skipped(skipped, attempt, result)


def _bisect_skipped[Candidate, Result](
    candidates: list[Candidate], attempt: Callable[[Candidate], Result | None], result: Result
) -> Result:
    """Return the result for the earliest candidate that succeeds, or `result` if none does."""
    while candidates:
        middle = len(candidates) // 2
        if (earlier := attempt(candidates[middle])) is None:
            candidates = candidates[middle + 1 :]
        else:
            candidates, result = candidates[:middle], earlier
    return result
