"""The tasks of an array for its page: those that the controller has, and the purged ones from accounting."""

import time
from collections.abc import Iterable
from typing import NamedTuple

from flurm.client.sweeps.summary import ArraySummary, Status, summarize
from flurm.core.jobs.arrays import cancelled_placeholder, iter_array_records
from flurm.core.records.bits import bit_indexes
from flurm.core.records.jobs import Job
from flurm.web.pages import purged_jobs
from flurm.web.pages.job_ids import parse_job_id
from flurm.web.pages.request import PageError, PageRequest
from flurm.web.viewer import filter_visible_jobs

MIN_PAUSE_S, COOLDOWN_FACTOR = 2.0, 20
"""An open page asks accounting again only after this pause, and this many times as long as the last query took."""


class ArrayTasks(NamedTuple):
    """An array's visible records, the controller's first, and their summary."""

    id: int
    records: list[Job]
    summary: ArraySummary

    @property
    def missing(self) -> int:
        """The number of tasks that are no longer known."""
        array = self.records[0].array
        return max(0, (array.count if array else 0) - self.summary.select().bit_count())


def task_ids(job: Job) -> Iterable[int]:
    """Return the tasks that a record stands for."""
    if job.array is None:
        return ()
    return bit_indexes(job.array.waiting) if job.array.task_id is None else (job.array.task_id,)


async def load_array(page: PageRequest) -> ArrayTasks:
    """Return the array in the URL. Raises the same PageError for a hidden array as for one that does not exist."""
    context, name = page.context, page.request.path_params["job"]
    if not name.isdecimal() or (target := parse_job_id(name, context.cluster)) is None:
        raise PageError(404, "Job array not found")

    def find_live() -> ArrayTasks:
        found = [
            *iter_array_records(context.cluster, target.job_id),
            *cancelled_placeholder(context.cluster, target.job_id),
        ]
        return _summarize(target.job_id, list(filter_visible_jobs(context, found)))

    array = live = await page.compute(find_live)
    if not live.records or live.missing:
        purged = await _fetch_purged(page, live.id)
        array = await page.compute(lambda: _summarize(live.id, [*live.records, *purged]))
    if not array.records:
        hints = ["Log in to see private and finished jobs."] if page.user is None else []
        raise PageError(404, "Job array not found", *hints)
    return array


def _summarize(array_id: int, records: list[Job]) -> ArrayTasks:
    statuses = ((Status(job.state, job.exit_status, job.reason_text or job.reason), task_ids(job)) for job in records)
    return ArrayTasks(array_id, records, summarize(statuses))


async def _fetch_purged(page: PageRequest, array_id: int) -> list[Job]:
    """Return the array's finished records in accounting, which only a logged-in user can read. Raises PageError."""
    if (user := page.user) is None:
        return []
    records: list[Job]
    records, due_s = page.gathered.get("purged", ([], 0.0))
    if (started_s := time.monotonic()) >= due_s:
        fetched = await user.run_in_thread(lambda: purged_jobs.fetch_finished_tasks(user, array_id))
        records = await page.compute(lambda: list(filter_visible_jobs(page.context, fetched)))
        pause_s = max(MIN_PAUSE_S, COOLDOWN_FACTOR * (time.monotonic() - started_s))
        page.gathered["purged"] = records, time.monotonic() + pause_s
    return records
