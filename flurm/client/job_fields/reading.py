"""From text as it is typed to values of the wire: what `sbatch` and `scontrol update` are given.

Each takes the text and the time. None leaves the field alone; a ValueError says that the text makes no sense, and each
program has its own words for that.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from flurm.bridge.times import parse_minutes, parse_moment
from flurm.client.errors import CommandError

__all__ = [
    "NotACount",
    "NotATime",
    "Read",
    "always",
    "as_it_is",
    "count",
    "count_from_0",
    "if_any",
    "mebibytes",
    "minutes",
    "moment",
    "sbatch_complains",
    "text",
    "whole_number",
    "yes",
]

Read = Callable[[str, float], Any]


class NotACount(ValueError):
    """A number of things was expected."""


class NotATime(ValueError):
    """A point or a span of time was expected."""


@contextmanager
def sbatch_complains(option: str) -> Iterator[None]:
    """What makes no sense within is a CommandError in the words that sbatch has for it."""
    name = option.replace("_", "-")
    try:
        yield
    except NotACount as wrong:
        raise CommandError(f'sbatch: error: Invalid numeric value "{wrong}" for --{name}.') from None
    except (ValueError, LookupError, OverflowError, OSError):
        raise CommandError(f"sbatch: error: Invalid --{name} specification", 255) from None


def as_it_is(given: str, now_s: float) -> str:
    """The text; an empty one clears the field."""
    return given


def if_any(read: Read) -> Read:
    """The same reading, but an empty text leaves the field alone."""
    return lambda given, now_s: read(given, now_s) if given else None


text = if_any(as_it_is)


def always(value: Any) -> Read:
    """A reading for options whose presence says everything."""
    return lambda given, now_s: value


def count(given: str, now_s: float, least: int = 1) -> int:
    """A number from 1 on; blanks before it and a plus do no harm."""
    if not re.fullmatch(r"\s*\+?\d+", given, re.ASCII) or int(given) < least:
        raise NotACount(given)
    return int(given)


def count_from_0(given: str, now_s: float) -> int:
    """A number from 0 on."""
    return count(given, now_s, 0)


def whole_number(given: str, now_s: float) -> int:
    """Any whole number."""
    if not re.fullmatch(r"-?\d+", given):
        raise ValueError(given)
    return int(given)


def yes(given: str, now_s: float) -> int:
    """1 for `yes`, 0 for `no`."""
    return {"yes": 1, "1": 1, "no": 0, "0": 0}[given.lower()]


def minutes(given: str, now_s: float) -> int:
    """A span of time in minutes."""
    try:
        return parse_minutes(given)
    except ValueError:
        raise NotATime(given) from None


def moment(given: str, now_s: float) -> int:
    """A point in time."""
    try:
        return parse_moment(given, now_s)
    except (ValueError, OverflowError):
        raise NotATime(given) from None


def mebibytes(given: str, now_s: float) -> int:
    """An amount of memory or disk in MiB, which a number alone is in."""
    match = re.fullmatch(r"\+?(\d+)([kKmMgGtT]?)[bB]?", given.lstrip())
    if not match:
        raise ValueError(given)
    value, unit = int(match[1]), match[2].upper()
    return -(-value // 1024) if unit == "K" else value * {"": 1, "M": 1, "G": 1024, "T": 1024 * 1024}[unit]
