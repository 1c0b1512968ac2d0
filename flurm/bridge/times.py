"""Times and spans as they are typed: `-t 1-12:30`, `--begin=now+1hour`, `--begin=16:00`, `--begin=2026-12-24T18:00`."""

from __future__ import annotations

import re
import time

from protocol.constants import INFINITE

__all__ = ["full_span", "parse_minutes", "parse_moment", "parse_seconds"]

_UNITS_S = {"second": 1, "minute": 60, "hour": 3600, "day": 86400, "week": 604800}
_SPAN = re.compile(r"(?:(\d+)-(?=\d))?(\d+)(?::(\d+))?(?::(\d+))?")
_DAY_S = 86400


def parse_minutes(text: str) -> int:
    """A time limit in minutes, a part of one counting as whole: a span, or `infinite`. Raises ValueError."""
    return INFINITE if text.lower() in ("infinite", "unlimited", "-1") else -(-parse_seconds(text) // 60)


def parse_seconds(text: str) -> int:
    """A span: `90` (minutes), `1:30` (and seconds), `1:30:00`, `1-2` (days, hours), `1-2:30:00`. Raises ValueError."""
    if not (match := _SPAN.fullmatch(text)):
        raise ValueError(text)
    days, first, second, third = match.groups()
    if days is not None:
        return int(days) * _DAY_S + int(first) * 3600 + int(second or 0) * 60 + int(third or 0)
    if third is not None:
        return int(first) * 3600 + int(second) * 60 + int(third)
    return int(first) * 60 + int(second or 0)


def full_span(seconds: int) -> str:
    """`[days-]hours:minutes:seconds` with two digits each, as scontrol writes it."""
    if seconds < 0:
        return "INVALID"
    days, rest = divmod(seconds, 86_400)
    clock_text = f"{rest // 3600:02}:{rest % 3600 // 60:02}:{rest % 60:02}"
    return f"{days}-{clock_text}" if days else clock_text


def parse_moment(text: str, now_s: float, *, looks_back: bool = False) -> int:
    """A point in time in seconds since the epoch: `now+1hour`, or a day, a time of day or both, in any order.

    A time without a day is the next one there is, and so is a day without a year; today is now. For who
    `looks_back` they are today's and this year's, but last year's in a month that is still to come, and today has
    begun at midnight. Raises ValueError.
    """
    if match := _FROM_NOW.fullmatch(text):
        sign, count, unit = match.groups()
        return int(now_s) + (-1 if sign == "-" else 1) * int(count or 0) * _UNITS_S[(unit or "second").lower()]
    if match := _SINCE_EPOCH.fullmatch(text):
        return int(match[1])
    now = time.localtime(now_s)
    today = (now.tm_year, now.tm_mon, now.tm_mday)
    day: tuple[int, int, int] | None = None
    clock: tuple[int, int, int] | None = None
    place, has_year = 0, True
    while place < len(text):
        item = _ITEM.match(text, place)
        if item is None:
            raise ValueError(text)
        place = item.end()
        match item.lastgroup:
            case "iso" | "date" | "digits":
                year, *rest = _date(item)
                usual = today[0] - (looks_back and rest[0] > today[1])
                day, has_year = (year or usual, *rest), bool(year)  # type: ignore[assignment]
            case "clock" if clock and text[item.start() - 1] == "-":  # an offset from UTC, as `date -Is` writes it
                raise ValueError(text)
            case "clock":
                clock = _clock(item)
            case "word" if (word := item["word"].lower()) in _CLOCKS:
                clock = _CLOCKS[word]
            case "word":
                day, has_year = (*today[:2], today[2] + (word == "tomorrow")), True
    if day is None and clock is None:
        raise ValueError(text)
    if day == today and has_year and clock is None and not looks_back:
        return int(now_s)
    found = _seconds(day or today, clock or (0, 0, 0))
    if looks_back or found > now_s or (day is not None and has_year):
        return found
    year, month, date = day or today
    return _seconds((year + 1, month, date) if day else (year, month, date + 1), clock or (0, 0, 0))


_FROM_NOW = re.compile(r"(?i)\s*now\s*(?:([+-])\s*(\d+)\s*(?:(second|minute|hour|day|week)s?)?)?\s*")
_SINCE_EPOCH = re.compile(r"uts(\d{7,12})")
_CLOCKS = {
    "midnight": (0, 0, 0),
    "elevenses": (11, 0, 0),
    "noon": (12, 0, 0),
    "fika": (15, 0, 0),
    "teatime": (16, 0, 0),
}
_ITEM = re.compile(
    r"[\sT-]+"
    r"|(?P<iso>(\d{4})-(\d\d)-(\d\d))"
    r"|(?P<clock>(\d{1,2}):(\d\d)(?::(\d\d))?\s*([aApP][mM])?)"
    r"|(?P<date>(\d{1,2})([/.])(\d{1,2})(?:\12(\d\d))?)"
    r"|(?P<digits>(\d\d)(\d\d)(\d\d)?)"
    r"|(?P<word>(?i:today|tomorrow|midnight|elevenses|noon|fika|teatime))"
)


def _seconds(day: tuple[int, int, int], clock: tuple[int, int, int]) -> int:
    return int(time.mktime((*day, *clock, 0, 0, -1)))


def _clock(item: re.Match[str]) -> tuple[int, int, int]:
    hour, minute, second, half = int(item[6]), int(item[7]), int(item[8] or 0), (item[9] or "").lower()
    if hour > (12 if half else 23) or minute > 59 or second > 59:
        raise ValueError(item.string)
    return hour % 12 + 12 * (half == "pm") if half else hour, minute, second


def _date(item: re.Match[str]) -> tuple[int, int, int]:
    """Year, month and day; a year of 0 was not said."""
    if item["iso"]:
        year, month, day = int(item[2]), int(item[3]), int(item[4])
    else:
        parts = (item[11], item[13], item[14]) if item["date"] else (item[16], item[17], item[18])
        month, day, year = (int(each or 0) for each in parts)
        year += 2000 * bool(year)
    if not (1 <= month <= 12 and 1 <= day <= 31):
        raise ValueError(item.string)
    return year, month, day
