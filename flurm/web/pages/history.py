"""The history page, which lists the user's recently finished jobs from accounting."""

from __future__ import annotations

from typing import Any

from flurm.config.accounting import accounting_backend
from flurm.web.pages import purged_jobs
from flurm.web.pages.array_folding import ArrayFolder
from flurm.web.pages.queue import PAGE_SIZE
from flurm.web.pages.request import PageRequest

DAYS = ("1", "7", "30")
"""The allowed values of the `days` query parameter."""


async def gather(page: PageRequest) -> None:
    """Fetch the user's finished jobs from accounting, once per request. Raises PageError."""
    user, since_s = page.user, page.context.now_s - int(_selected_days(page)) * 24 * 3600
    if "jobs" not in page.gathered:
        page.gathered["jobs"] = (
            await user.run_in_thread(lambda: purged_jobs.fetch_jobs_ended_since(user, since_s)) if user else []
        )


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values for one page of finished jobs."""
    folder = ArrayFolder(page)
    only_failed = page.query.get("state") == "failed"
    jobs = folder.fold(folder.select([job for job in page.gathered["jobs"] if job.state.is_failure or not only_failed]))
    offset = page.list_offset(len(jobs), PAGE_SIZE)
    return {
        "rows": [folder.row(job) for job in jobs[offset : offset + PAGE_SIZE]],
        "offset": offset,
        "per_page": PAGE_SIZE,
        "total": len(jobs),
        "days": _selected_days(page),
        "day_options": DAYS,
        "has_accounting": accounting_backend(page.context.config) != "nobody",
    }


def _selected_days(page: PageRequest) -> str:
    """Return the history page's `days` query parameter if it is an allowed value, or else "1"."""
    return page.query["days"] if page.query.get("days") in DAYS else DAYS[0]
