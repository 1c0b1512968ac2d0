"""Slurm's syntax for durations and times: `-t 1-12:30`, `--begin=now+1hour`, `--begin=2026-12-24T18:00`."""

import re
import time

from flurm.util.durations import format_full_duration, parse_seconds
from flurm.util.lazy_pattern import lazy_pattern
from protocol.constants import INFINITE

__all__ = ["format_full_duration", "parse_minutes", "parse_seconds", "parse_timestamp"]

_UNITS_S = {"second": 1, "minute": 60, "hour": 3600, "day": 86400, "week": 604800}


def parse_minutes(text: str) -> int:
    """Parse a duration or `infinite` as minutes, rounding up. Raises ValueError."""
    return INFINITE if text.lower() in ("infinite", "unlimited", "-1") else -(-parse_seconds(text) // 60)


def parse_timestamp(text: str, now_s: float, *, past: bool = False) -> int:
    """Parse `now+1hour`, or a date and/or time of day in either order, as Unix time.

    A time without a date, or a date without a year, means its next occurrence, and `today` means now. With `past`, they
    refer to today and to this year (last year for a month that is still to come), and `today` means midnight. Raises
    ValueError.
    """
    if match := _FROM_NOW.fullmatch(text):
        sign, count, unit = match.groups()
        return int(now_s) + (-1 if sign == "-" else 1) * int(count or 0) * _UNITS_S[(unit or "second").lower()]
    if match := _SINCE_EPOCH.fullmatch(text):
        return int(match[1])
    now = time.localtime(now_s)
    today = (now.tm_year, now.tm_mon, now.tm_mday)
    day, clock, has_year = _parse_date_and_time(text, today, past=past)
    if day == today and has_year and clock is None and not past:
        return int(now_s)
    timestamp = _to_timestamp(day or today, clock or (0, 0, 0))
    if past or timestamp > now_s or (day is not None and has_year):
        return timestamp
    year, month, date = day or today
    return _to_timestamp((year + 1, month, date) if day else (year, month, date + 1), clock or (0, 0, 0))


def _parse_date_and_time(
    text: str, today: tuple[int, int, int], *, past: bool
) -> tuple[tuple[int, int, int] | None, tuple[int, int, int] | None, bool]:
    """Parse a Slurm time string as (date, time of day, whether the year is known).

    Dates are (year, month, day), times are (hour, minute, second), and a missing part is None. With `past`, a month
    without a year that is still to come means last year. Raises ValueError if `text` is malformed or empty.
    """
    day: tuple[int, int, int] | None = None
    clock: tuple[int, int, int] | None = None
    position, has_year = 0, True
    while position < len(text):
        token = _TOKEN.match(text, position)
        if token is None:
            raise ValueError(text)
        position = token.end()
        match token.lastgroup:
            case "iso" | "date" | "digits":
                year, month, date = _parse_date(token)
                default_year = today[0] - (past and month > today[1])
                day, has_year = (year or default_year, month, date), bool(year)
            case "clock" if clock and text[token.start() - 1] == "-":  # A UTC offset, as printed by `date -Is`.
                raise ValueError(text)
            case "clock":
                clock = _parse_time_of_day(token)
            case "word" if (word := token["word"].lower()) in _NAMED_TIMES:
                clock = _NAMED_TIMES[word]
            case "word":
                day, has_year = (*today[:2], today[2] + (word == "tomorrow")), True
    if day is None and clock is None:
        raise ValueError(text)
    return day, clock, has_year


_FROM_NOW = lazy_pattern(r"(?i)\s*now\s*(?:([+-])\s*(\d+)\s*(?:(second|minute|hour|day|week)s?)?)?\s*")
_SINCE_EPOCH = lazy_pattern(r"uts(\d{7,12})")
_NAMED_TIMES = {
    "midnight": (0, 0, 0),
    "elevenses": (11, 0, 0),
    "noon": (12, 0, 0),
    "fika": (15, 0, 0),
    "teatime": (16, 0, 0),
}
_TOKEN = lazy_pattern(
    r"[\sT-]+"
    r"|(?P<iso>(\d{4})-(\d\d)-(\d\d))"
    r"|(?P<clock>(\d{1,2}):(\d\d)(?::(\d\d))?\s*([aApP][mM])?)"
    r"|(?P<date>(\d{1,2})([/.])(\d{1,2})(?:\12(\d\d))?)"
    r"|(?P<digits>(\d\d)(\d\d)(\d\d)?)"
    r"|(?P<word>(?i:today|tomorrow|midnight|elevenses|noon|fika|teatime))"
)


def _to_timestamp(day: tuple[int, int, int], clock: tuple[int, int, int]) -> int:
    """Convert a local (year, month, day) and (hour, minute, second) to Unix time."""
    return int(time.mktime((*day, *clock, 0, 0, -1)))


def _parse_time_of_day(token: re.Match[str]) -> tuple[int, int, int]:
    """Return the (hour, minute, second) of a matched token."""
    hour, minute, second, am_pm = int(token[6]), int(token[7]), int(token[8] or 0), (token[9] or "").lower()
    if hour > (12 if am_pm else 23) or minute > 59 or second > 59:
        raise ValueError(token.string)
    return hour % 12 + 12 * (am_pm == "pm") if am_pm else hour, minute, second


def _parse_date(token: re.Match[str]) -> tuple[int, int, int]:
    """Return the (year, month, day) of a matched token. The year is 0 if it was omitted."""
    if token["iso"]:
        year, month, day = int(token[2]), int(token[3]), int(token[4])
    else:
        parts = (token[11], token[13], token[14]) if token["date"] else (token[16], token[17], token[18])
        month, day, year = (int(part or 0) for part in parts)
        year += 2000 * bool(year)
    if not (1 <= month <= 12 and 1 <= day <= 31):
        raise ValueError(token.string)
    return year, month, day
