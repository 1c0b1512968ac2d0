"""Jinja filters that format values. Each name in `__all__` is a filter. Times are in the controller's zone."""

import time
from urllib.parse import quote

from flurm.client.formatting import format_duration
from flurm.client.sweeps.results import format_value
from flurm.core.records.gres import round_gpus
from flurm.core.records.record import UNLIMITED
from flurm.util.terminal_text import inflect
from protocol.sizes import format_size

__all__ = [
    "format_count",
    "format_duration",
    "format_gpus",
    "format_hours",
    "format_limit",
    "format_memory",
    "format_number",
    "format_size",
    "format_time",
    "format_value",
    "percent",
    "quote_path",
    "shorten",
    "time_zone_name",
]

_MAX_TIMESTAMP_S = 1 << 37


def format_number(value: float) -> str:
    """Round a number and add thousands separators, as in `2,031`."""
    return f"{value:,.0f}"


def format_gpus(count: float) -> str:
    """Format a number of GPUs that may include parts, as in `2` or `0.25`."""
    return f"{round_gpus(count):,}"


def format_hours(hours: float) -> str:
    """Format hours with two decimals, as in `1,204.25`."""
    return f"{hours:,.2f}"


def format_count(count: int, noun: str) -> str:
    """Format a count with its noun, as in `1 node` or `2,031 nodes`."""
    return f"{count:,} {inflect(noun, count)}"


def format_memory(mib: float) -> str:
    """Format an amount of memory, as in `512 MiB` or `1.5 GiB`."""
    return format_size(mib * (1 << 20)) if mib else "0 MiB"


def format_limit(minutes: int) -> str:
    """Format a time limit as a duration or as "no limit"."""
    return "no limit" if minutes >= UNLIMITED else format_duration(60 * minutes)


def format_time(when_s: int, now_s: int) -> str:
    """Format a timestamp, omitting the date if it is today and the year if it is this year.

    Return "" for 0 or a value out of range.
    """
    if not 0 < when_s < _MAX_TIMESTAMP_S:
        return ""
    when, now = time.localtime(when_s), time.localtime(now_s)
    time_format = "%H:%M:%S" if when[:3] == now[:3] else "%a %-d %b %H:%M" if when[0] == now[0] else "%-d %b %Y %H:%M"
    return time.strftime(time_format, when)


def time_zone_name(now_s: int) -> str:
    """Return the abbreviation of the local time zone at `now_s`."""
    return time.strftime("%Z", time.localtime(now_s))


def percent(part: float, whole: float) -> float:
    """Return `part` as a percentage of `whole`, clamped to 0 through 100, or 0 if `whole` is 0."""
    return round(min(100.0, max(0.0, 100 * part / whole)), 1) if whole else 0.0


def quote_path(path: str) -> str:
    """Quote a file's path for a URL, even if its name is not UTF-8."""
    return quote(path, errors="surrogateescape")


def shorten(text: str | None, max_length: int = 80) -> str:
    """Truncate text to `max_length` characters with an ellipsis. None becomes ""."""
    return text or "" if text is None or len(text) <= max_length else text[: max_length - 1] + "…"
