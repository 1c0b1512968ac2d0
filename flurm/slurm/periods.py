"""Rollup periods: hours, days and months in the local time zone, identified by their start time."""

from datetime import date, datetime, timedelta

HOUR, DAY, MONTH = range(3)
HOUR_S = 3600


def hour_start(time_s: int) -> int:
    """Return the start of the local hour that contains `time_s`."""
    return time_s - (time_s - day_start(time_s)) % HOUR_S


def day_start(time_s: int, offset: int = 0) -> int:
    """Return the start of the local day that contains `time_s`, shifted by `offset` days."""
    day = date.fromtimestamp(time_s) + timedelta(offset)
    return int(datetime(day.year, day.month, day.day).timestamp())


def month_start(time_s: int, offset: int = 0) -> int:
    """Return the start of the local month that contains `time_s`, shifted by `offset` months."""
    day = date.fromtimestamp(time_s)
    year, month = divmod(12 * day.year + day.month - 1 + offset, 12)
    return int(datetime(max(year, 1970), month + 1, 1).timestamp())
