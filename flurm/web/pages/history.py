"""The visitor's own jobs that have ended in the last days, from the accounts."""

from __future__ import annotations

from typing import Any

from flurm.config.accounting import keeper_of
from flurm.web.pages import past
from flurm.web.pages.queue import PAGE
from flurm.web.pages.rows import Row
from flurm.web.pages.visit import Visit

__all__ = ["gather", "view"]

DAYS = ("1", "7", "30")
"""What `days` in the address may name."""


async def gather(visit: Visit) -> None:
    """Raises Trouble."""
    asker, since_s = visit.asker, visit.context.now_s - int(_days(visit)) * 24 * 3600
    if "jobs" not in visit.gathered:
        visit.gathered["jobs"] = await asker.in_turn(lambda: past.ended_since(asker, since_s)) if asker else []


def view(visit: Visit) -> dict[str, Any]:
    """A page of them."""
    jobs = visit.gathered["jobs"]
    before = visit.before(len(jobs), PAGE)
    return {
        "rows": [Row(job, visit.context) for job in jobs[before : before + PAGE]],
        "before": before,
        "per_page": PAGE,
        "total": len(jobs),
        "days": _days(visit),
        "spans": DAYS,
        "has_accounts": keeper_of(visit.context.config) != "nobody",
    }


def _days(visit: Visit) -> str:
    return visit.query["days"] if visit.query.get("days") in DAYS else DAYS[0]
