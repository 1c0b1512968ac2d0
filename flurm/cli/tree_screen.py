"""The supervision tree on one screen: a line for each process, and one for a whole branch where that is too many.

Pools are folded first, then branches from the last; one in which something has been restarted or stands still stays
open as long as it can. A folded line has the sums of all that is in it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from flurm.cli.top import size

__all__ = ["duration", "screen"]

Row = dict[str, Any]
_FIGURES = "{:>7} {:>8} {:>7} {:>7} {:>9}"
_HEADING = _FIGURES.format("UP", "RESTARTS", "MAILBOX", "MSG/S", "MEMORY")
_WIDEST_NAME = 50


def screen(roots: list[Row], width: int, height: int) -> list[str]:
    """At most so many lines of so many characters, the first of them a heading."""
    branches = [row for root in roots for row in _all(root) if row["children"]]
    pools = [row for row in branches if row["strategy"] == "simple_one_for_one"]
    order = [*sorted(pools, key=lambda row: -len(row["children"])), *reversed(branches)]
    folded: set[int] = set()
    for row in sorted(order, key=_is_troubled):
        if len(list(_shown(roots, folded))) < height:
            break
        folded.add(id(row))
    room = max(min(width - len(_HEADING) - 1, _WIDEST_NAME), 8)
    lines = [f"{'PROCESS':{room}} {_HEADING}"]
    for lead, row in _shown(roots, folded):
        inside = list(_all(row)) if id(row) in folded else [row]
        more = (f" +{len(inside) - 1}" if inside[1:] else "") + (f" {row['status']}" * (row["status"] != "running"))
        name, most = lead + (row["name"] or row["id"]), max(room - len(more), 1)
        lines.append(f"{(name if len(name) <= most else name[: most - 1] + '…') + more:{room}} {_figures(inside)}")
    return [line[:width] for line in lines[:height]]


def duration(seconds: float) -> str:
    """In two units."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    return f"{days}d{hours:02}h" if days else f"{hours}h{minutes:02}m" if hours else f"{minutes}m{rest:02}s"


def _all(row: Row) -> Iterator[Row]:
    yield row
    for child in row["children"]:
        yield from _all(child)


def _is_troubled(branch: Row) -> bool:
    return any(row["restarts"] or row["status"] != "running" for row in _all(branch))


def _shown(rows: list[Row], folded: set[int], above: str | None = None) -> Iterator[tuple[str, Row]]:
    """Each row with the lines that lead to it."""
    for row in rows:
        is_last = row is rows[-1]
        yield ("" if above is None else above + ("└ " if is_last else "├ ")), row
        if id(row) not in folded:
            yield from _shown(row["children"], folded, "" if above is None else above + ("  " if is_last else "│ "))


def _figures(rows: list[Row]) -> str:
    restarts, mailbox, rate, memory = (
        sum(row[name] for row in rows) for name in ("restarts", "mailbox", "messages_per_s", "memory")
    )
    return _FIGURES.format(duration(rows[0]["uptime_s"]), restarts, mailbox, f"{rate:.1f}", size(memory))
