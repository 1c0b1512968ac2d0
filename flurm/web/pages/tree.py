"""The supervision tree of this controller, and how it is."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from flurm.web.pages.visit import Visit

__all__ = ["view"]

IS_RESTLESS = True


def view(visit: Visit) -> dict[str, Any]:
    """What `/api/tree` has, a line for each process."""
    system = visit.site.system
    return {"processes": list(_lines(system.tree(), 0)), "uptime_s": int(system.env.uptime_s)}


def _lines(processes: list[dict[str, Any]], depth: int) -> Iterator[tuple[int, dict[str, Any]]]:
    for process in processes:
        yield depth, process
        yield from _lines(process["children"], depth + 1)
