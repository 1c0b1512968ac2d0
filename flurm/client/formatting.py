"""Slurm-compatible formatting of times, durations, quantities, users and missing values."""

import grp
import math
import os
import pwd
import time
from functools import cache

from flurm.client import users
from flurm.util.durations import format_full_duration
from protocol.constants import INFINITE, INFINITE16, NICE_OFFSET, NO_VAL, NO_VAL16, SHARED_FORCE

_UNITS = "KMGTP"
_MAX_TIMESTAMP_S = 1 << 55
"""The C library cannot represent years much further from 1970."""


def format_duration(seconds: int) -> str:
    """Format seconds as `[days-][hours:]minutes:seconds`, like squeue and sinfo."""
    text = format_full_duration(seconds)
    return text.removeprefix("00:").removeprefix("0")


def format_time(time_s: int, default: str = "Unknown") -> str:
    """Format a timestamp in local time, or return `default` if it is unset.

    SLURM_TIME_FORMAT may be `relative` or a strftime format.
    """
    if time_s in (0, NO_VAL, INFINITE) or abs(time_s) > _MAX_TIMESTAMP_S:
        return default
    time_format, when = os.environ.get("SLURM_TIME_FORMAT", ""), time.localtime(time_s)
    if time_format == "relative":
        time_format = _relative_time_format(time.localtime(), when)
    return time.strftime(time_format if "%" in time_format else "%Y-%m-%dT%H:%M:%S", when)


def _relative_time_format(now: time.struct_time, when: time.struct_time) -> str:
    """Return the strftime format for `when`, depending on how many days it is from `now`."""
    if when.tm_year != now.tm_year:
        return "%-d %b %Y"
    match when.tm_yday - now.tm_yday:
        case 0:
            return "%H:%M:%S"
        case 1:
            return "Tomorr %H:%M"
        case -1:
            return "Ystday %H:%M"
        case 2 | 3 | 4 | 5 | 6:
            return "%a %H:%M"
        case _:
            return "%-d %b %H:%M"


def is_time_format(text: str) -> bool:
    """Return whether `text` is a valid SLURM_TIME_FORMAT value."""
    return text in ("", "standard", "relative") or "%" in text


def format_ctime(now_s: float) -> str:
    """Format the date line that precedes long listings."""
    return time.strftime("%a %b %d %H:%M:%S %Y", time.localtime(now_s))


def format_oversubscribe(max_share: int) -> str:
    """Format a partition's OverSubscribe setting: `EXCLUSIVE`, `NO`, `YES:N` or `FORCE:N`."""
    if (share := max_share & ~SHARED_FORCE) == 0:
        return "EXCLUSIVE"
    if max_share & SHARED_FORCE:
        return f"FORCE:{share}"
    return "NO" if share == 1 else f"YES:{share}"


def format_quantity(value: float, unit: str = "") -> str:
    """Format a value given in `unit` with the largest binary unit that fits, such as 2048M as 2G.

    Only whole and half units are converted (1536M to 1.50G).
    """
    if value == 0:
        return f"{0}"
    index = _UNITS.find(unit) if unit else -1
    while value >= 1024 and index < len(_UNITS) - 1 and not value % 512:
        value /= 1024
        index += 1
    number = str(int(value)) if value == math.floor(value) else f"{value:.2f}"
    return number + (_UNITS[index] if index >= 0 else "")


def format_memory(mib: int) -> str:
    """Format a size in MiB with a unit suffix."""
    return format_quantity(mib, "M")


@cache
def user_name(uid: int, stated: str | None = None) -> str:
    """Return the user name for a uid. If this host has none, return the one that the cluster `stated`, or `nobody`."""
    if users.remote is not None:
        return (users.remote.find_user(str(uid)) or (uid, "nobody"))[1]
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return stated or "nobody"


@cache
def group_name(gid: int) -> str:
    """Return the group name for a gid, or the number if it is unknown."""
    try:
        return grp.getgrgid(gid).gr_name if users.remote is None else str(gid)
    except KeyError:
        return str(gid)


def or_null(text: str | None) -> str:
    """Return `text`, or `(null)` if it is None."""
    return "(null)" if text is None else text


def count_or_star(value: int) -> str:
    """Format a 16-bit count, or return `*` if it is unset."""
    return "*" if value in (NO_VAL16, INFINITE16) else str(value)


def nice_value(wire: int) -> int:
    """Convert a nice value from its offset wire encoding."""
    return wire - NICE_OFFSET
