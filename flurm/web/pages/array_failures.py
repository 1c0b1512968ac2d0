"""The last line of each failed task of an array, which the nodes are asked for once."""

from typing import NamedTuple

from flurm.client.history.last_lines import read_last_lines
from flurm.client.history.query import fetch_runs
from flurm.web.auth import PersistentRpcError
from flurm.web.pages.array_tasks import ArrayTasks
from flurm.web.pages.request import PageRequest
from flurm.web.pages.runs import WebSource

TTL_S, MAX_WAIT_S = 2.0, 1.0
MAX_TASKS = 2000


class _LastLine(NamedTuple):
    end_s: int
    text: str


async def fetch_last_lines(page: PageRequest, array: ArrayTasks) -> dict[int, str]:
    """Return the lines that have been read so far by task ID, and read more in the background."""
    user, failed = page.require_user(), array.summary.select("failed")
    ends_s = {
        job.array.task_id: job.end_s
        for job in reversed(array.records)
        if job.array and job.array.task_id is not None and failed >> job.array.task_id & 1
    }
    source = WebSource(user, page.site.probes, array.records[0])

    def read_missing(known: dict[int, _LastLine]) -> dict[int, _LastLine]:
        kept = {task: line for task, line in known.items() if line.end_s == ends_s.get(task)}
        if not (missing := set(sorted(ends_s)[:MAX_TASKS]) - kept.keys()):
            return kept
        tasks = (job for job in fetch_runs(source, array.id, whole_array=True).values() if job.task_id in missing)
        return kept | {task: _LastLine(ends_s[task], text) for task, text in read_last_lines(source, tasks).items()}

    async def fetch(previous: dict[int, _LastLine] | None) -> dict[int, _LastLine] | None:
        try:
            return await user.run_in_thread(lambda: read_missing(previous or {}))
        except PersistentRpcError:  # The user has too many requests in progress.
            return previous

    lines = await page.site.results.get(("last lines", user.uid, array.id), fetch, TTL_S, MAX_WAIT_S)
    return {task: line.text for task, line in (lines or {}).items()}
