"""The history page, which lists the user's recently finished jobs from accounting."""

from typing import Any

from flurm.client.history.recent import select_last
from flurm.config.accounting import accounting_backend
from flurm.web.pages import purged_jobs
from flurm.web.pages.array_folding import ArrayFolder
from flurm.web.pages.queue import PAGE_SIZE, search_filter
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
    jobs = [job for job in page.gathered["jobs"] if job.state.is_failure or not selection.only_failed]
    if text := _search_text(page):
        jobs = list(filter(search_filter(text, page.context.cluster), jobs))
    jobs = folder.select(jobs)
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
    count = 0 if opened or _search_text(page) else page.page_number * PAGE_SIZE  # Accounting matches only whole names.
    return select_last(count, by_end=True, only_failed=only_failed)


def _search_text(page: PageRequest) -> str:
    return page.query.get("q", "").strip().casefold()


def _selected_days(page: PageRequest) -> str:
    """Return the history page's `days` query parameter if it is allowed. A search defaults to the longest."""
    return page.query["days"] if page.query.get("days") in DAYS else DAYS[-1 if _search_text(page) else 0]
