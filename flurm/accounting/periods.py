"""Hours, days and months of this host's time zone, each by the second at which it begins."""

from __future__ import annotations

from datetime import date, datetime, timedelta

__all__ = ["DAY", "HOUR", "HOUR_S", "MONTH", "day_of", "hour_of", "month_of"]

HOUR, DAY, MONTH = range(3)
HOUR_S = 3600


def hour_of(time_s: int) -> int:
    """The hour that a time lies in."""
    return time_s - (time_s - day_of(time_s)) % HOUR_S


def day_of(time_s: int, later: int = 0) -> int:
    """The day that a time lies in, or so many later."""
    day = date.fromtimestamp(time_s) + timedelta(later)
    return int(datetime(day.year, day.month, day.day).timestamp())


def month_of(time_s: int, later: int = 0) -> int:
    """The month that a time lies in, or so many later."""
    day = date.fromtimestamp(time_s)
    year, month = divmod(12 * day.year + day.month - 1 + later, 12)
    return int(datetime(max(year, 1970), month + 1, 1).timestamp())
