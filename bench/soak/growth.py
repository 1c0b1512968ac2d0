"""Decides from a series of samples whether a daemon's use of a resource has levelled off."""

import statistics
from collections.abc import Sequence

TOLERANCES = {"memory (MiB)": 3, "descriptors": 3, "threads": 2}
"""The largest growth from the third quarter of a run to the fourth that counts as level."""


def quarter_medians(samples: Sequence[float]) -> list[float]:
    """Return the median of each quarter of the samples. Medians ignore the peaks of single requests."""
    return [statistics.median(samples[len(samples) * part // 4 : len(samples) * (part + 1) // 4]) for part in range(4)]


def is_level(resource: str, samples: Sequence[float]) -> bool:
    """Return whether the last quarter is within the resource's tolerance of the quarter before it."""
    *_, third, fourth = quarter_medians(samples)
    return fourth - third <= TOLERANCES[resource]
