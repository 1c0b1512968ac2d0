"""The arrays that retry an array's failed tasks, whether the web UI or `flurm retry` submitted them."""

import time
from collections import defaultdict
from collections.abc import Iterable

from flurm.core.records.jobs import Job
from flurm.core.select.free_resources import mask_of
from flurm.slurm.provenance import RETRIES, Link, Provenance
from flurm.web.pages import purged_jobs
from flurm.web.pages.array_tasks import ArrayTasks, task_ids
from flurm.web.pages.request import PageRequest

PURGED_TTL_S = 60.0


async def find_retries(page: PageRequest, array: ArrayTasks) -> dict[int, int]:
    """Return the mask of the tasks that each retry has, by its ID and oldest first. Raises PageError."""
    user, first = page.require_user(), array.records[0]
    purged: list[Job]
    purged, due_s = page.gathered.get("purged retries", ([], 0.0))
    if time.monotonic() >= due_s:
        purged = await user.run_in_thread(lambda: purged_jobs.fetch_later_jobs(user, first, array.id))
        page.gathered["purged retries"] = purged, time.monotonic() + PURGED_TTL_S

    def collect() -> dict[int, int]:
        groups = page.site.job_groups.visible_groups(page.context)
        live = (job for group in groups if group.first.spec.user_id == first.spec.user_id for job in group.jobs)
        return _group_retries(array.id, [*live, *purged])

    return await page.compute(collect)


def _group_retries(array_id: int, jobs: Iterable[Job]) -> dict[int, int]:
    tasks, links = defaultdict[int, list[int]](list), dict[int, Link | None]()
    for job in jobs:
        if job.array is None:
            continue
        if job.array.job_id not in links:
            links[job.array.job_id] = Provenance.parse(job.script.submit_line).link
        if links[job.array.job_id] == Link(RETRIES, array_id):
            tasks[job.array.job_id] += task_ids(job)
    return {job_id: mask_of(tasks[job_id]) for job_id in sorted(tasks)}
