"""Parsers that convert the values of sbatch options and `scontrol update` keys to wire values.

Each takes the text and the current time. A result of None leaves the field unchanged. Invalid text raises ValueError,
which each command reports in its own wording.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from flurm.client.errors import CommandError
from flurm.slurm.times import parse_minutes, parse_timestamp

ValueParser = Callable[[str, float], Any]


class InvalidCountError(ValueError):
    """A job option's value is not a valid count. The message is the value itself."""


class InvalidTimeError(ValueError):
    """A job option's value is not a valid time or duration. The message is the value itself."""


@contextmanager
def sbatch_option_errors(option: str) -> Iterator[None]:
    """Convert parse errors in the block to a CommandError with sbatch's message for `option`."""
    name = option.replace("_", "-")
    try:
        yield
    except InvalidCountError as error:
        raise CommandError(f'sbatch: error: Invalid numeric value "{error}" for --{name}.') from None
    except ValueError, LookupError, OverflowError, OSError:
        raise CommandError(f"sbatch: error: Invalid --{name} specification", 255) from None


def verbatim(raw: str, now_s: float) -> str:
    """Return a job option's text unchanged as its wire value. An empty string clears the field."""
    return raw


def skip_empty(parser: ValueParser) -> ValueParser:
    """Wrap a job option's parser so that empty text gives None, which leaves the field unchanged."""
    return lambda raw, now_s: parser(raw, now_s) if raw else None


nonempty_text = skip_empty(verbatim)


def always(value: Any) -> ValueParser:
    """Return a parser that always gives `value`, for flags without an argument."""
    return lambda raw, now_s: value


def parse_count(raw: str, now_s: float, minimum: int = 1) -> int:
    """Parse an integer of at least `minimum`, allowing leading whitespace and a plus sign."""
    if not re.fullmatch(r"\s*\+?\d+", raw, re.ASCII) or int(raw) < minimum:
        raise InvalidCountError(raw)
    return int(raw)


def parse_nonnegative(raw: str, now_s: float) -> int:
    """Parse an integer that is zero or greater."""
    return parse_count(raw, now_s, 0)


def parse_int(raw: str, now_s: float) -> int:
    """Parse an integer, which may be negative."""
    if not re.fullmatch(r"-?\d+", raw):
        raise ValueError(raw)
    return int(raw)


def parse_yes_no(raw: str, now_s: float) -> int:
    """Parse `yes` or `1` as 1, and `no` or `0` as 0."""
    return {"yes": 1, "1": 1, "no": 0, "0": 0}[raw.lower()]


def parse_duration_min(raw: str, now_s: float) -> int:
    """Parse a Slurm duration into minutes."""
    try:
        return parse_minutes(raw)
    except ValueError:
        raise InvalidTimeError(raw) from None


def parse_time_value(raw: str, now_s: float) -> int:
    """Parse a Slurm time specification into a Unix timestamp."""
    try:
        return parse_timestamp(raw, now_s)
    except ValueError, OverflowError:
        raise InvalidTimeError(raw) from None


def parse_size_mib(raw: str, now_s: float) -> int:
    """Parse a memory or disk size into MiB, which is also the default unit."""
    match = re.fullmatch(r"\+?(\d+)([kKmMgGtT]?)[bB]?", raw.lstrip())
    if not match:
        raise ValueError(raw)
    value, unit = int(match[1]), match[2].upper()
    return -(-value // 1024) if unit == "K" else value * {"": 1, "M": 1, "G": 1024, "T": 1024 * 1024}[unit]
