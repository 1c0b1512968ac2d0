"""The history page, which lists the user's recently finished jobs from accounting."""

from typing import Any

from flurm.client.history.recent import select_last
from flurm.config.accounting import accounting_backend
from flurm.web.pages import purged_jobs
from flurm.web.pages.array_folding import ArrayFolder
from flurm.web.pages.queue import PAGE_SIZE
from flurm.web.pages.request import PageRequest
from protocol.job_history import Selection

DAYS = ("1", "7", "30")
"""The allowed values of the `days` query parameter."""


async def gather(page: PageRequest) -> None:
    """Fetch the user's finished jobs up to the requested page from accounting, once per request. Raises PageError."""
    user, since_s = page.user, page.context.now_s - int(_selected_days(page)) * 24 * 3600
    if "jobs" not in page.gathered:
        fetch = purged_jobs.fetch_jobs_ended_since
        page.gathered["jobs"] = await user.run_in_thread(lambda: fetch(user, since_s, _selection(page))) if user else []


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values for one page of finished jobs."""
    folder, selection = ArrayFolder(page), _selection(page)
    jobs = folder.select([job for job in page.gathered["jobs"] if job.state.is_failure or not selection.only_failed])
    is_cut = 0 < selection.last <= len({job.array.job_id if job.array else job.id for job in jobs})
    # Each job or array has a row, so that the rows up to the end of this page are complete.
    jobs = folder.fold(jobs)[: selection.last if is_cut else None]
    offset = page.list_offset(len(jobs), PAGE_SIZE)
    return {
        "rows": [folder.row(job) for job in jobs[offset : offset + PAGE_SIZE]],
        "offset": offset,
        "per_page": PAGE_SIZE,
        "total": len(jobs),
        "is_cut": is_cut,
        "days": _selected_days(page),
        "day_options": DAYS,
        "has_accounting": accounting_backend(page.context.config) != "nobody",
    }


def _selection(page: PageRequest) -> Selection:
    only_failed, opened = page.query.get("state") == "failed", page.query.get("array", "")
    if opened.isascii() and opened.isdecimal() and len(opened) < 10:
        return select_last(0, only_failed=only_failed, array_id=int(opened))
    return select_last(0 if opened else page.page_number * PAGE_SIZE, by_end=True, only_failed=only_failed)


def _selected_days(page: PageRequest) -> str:
    """Return the history page's `days` query parameter if it is an allowed value, or else "1"."""
    return page.query["days"] if page.query.get("days") in DAYS else DAYS[0]
