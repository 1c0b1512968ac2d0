"""How values are written in the pages: the templates' filters. Times are the controller's, as Slurm's commands tell."""

from __future__ import annotations

import time

from flurm.client.texts import span
from flurm.core.records.record import UNLIMITED

__all__ = ["counted", "cut", "limit", "memory", "moment", "number", "percent", "span", "zone"]

_LAST_S = 1 << 37


def number(value: float) -> str:
    """`2,031`."""
    return f"{value:,.0f}"


def counted(count: int, noun: str) -> str:
    """`1 node`, `2,031 nodes`."""
    return f"{count:,} {noun}{'s' * (count != 1)}"


def memory(mib: float) -> str:
    """`512 MiB`, `1.5 GiB`."""
    unit = "MiB"
    for larger in ("GiB", "TiB", "PiB"):
        if mib >= 1024:
            mib, unit = mib / 1024, larger
    return f"{mib:,.{int(mib < 100)}f}".removesuffix(".0") + f" {unit}"


def limit(minutes: int) -> str:
    """A time limit."""
    return "no limit" if minutes >= UNLIMITED else span(60 * minutes)


def moment(when_s: int, now_s: int) -> str:
    """A point in time, with as much of its date as it takes; nothing for 0."""
    if not 0 < when_s < _LAST_S:
        return ""
    when, now = time.localtime(when_s), time.localtime(now_s)
    layout = "%H:%M:%S" if when[:3] == now[:3] else "%a %-d %b %H:%M" if when[0] == now[0] else "%-d %b %Y %H:%M"
    return time.strftime(layout, when)


def zone(now_s: int) -> str:
    """The name of the time zone."""
    return time.strftime("%Z", time.localtime(now_s))


def percent(part: float, whole: float) -> float:
    """From 0 to 100."""
    return round(min(100.0, max(0.0, 100 * part / whole)), 1) if whole else 0.0


def cut(text: str | None, most: int = 80) -> str:
    """A user's text, where one line has to do."""
    return text or "" if text is None or len(text) <= most else text[: most - 1] + "…"
