"""Folding of a job array's tasks into one row per state in job lists."""

import hashlib
from collections import defaultdict
from collections.abc import Hashable
from functools import lru_cache

from flurm.core.jobs.targets import format_tasks
from flurm.core.records.jobs import Job
from flurm.core.select.free_resources import mask_of
from flurm.core.select.node_names import compress
from flurm.web.pages.job_groups import group_key
from flurm.web.pages.job_ids import parse_job_id
from flurm.web.pages.request import PageRequest
from flurm.web.pages.rows import JobRow

MIN_FOLDED_ROWS = 3


class ArrayFolder:
    """Folds the arrays of one page's job list, unless the user has opened an array or searched for a job ID."""

    def __init__(self, page: PageRequest) -> None:
        """Read the `array`, `row` and `q` query parameters of the page."""
        self._page = page
        self.opened = page.query.get("array", "")
        self._is_enabled = not self.opened and parse_job_id(page.query.get("q", ""), page.context.cluster) is None
        self._folded: dict[int, list[Job]] = {}
        """The records behind each folded row, by the identity of the first. The history may repeat a job ID."""

    def select(self, jobs: list[Job]) -> list[Job]:
        """Return the tasks of the opened array or of its opened row, or all jobs if none is open."""
        if not self.opened:
            return jobs
        tasks = [job for job in jobs if job.array and str(job.array.job_id) == self.opened]
        row = self._page.query.get("row")
        return [job for job in tasks if _name_row(_row_key(job)) == row] if row else tasks

    def fold(self, jobs: list[Job]) -> list[Job]:
        """Return the jobs in order, keeping only the first of an array's tasks that are in the same state."""
        if not self._is_enabled or len(jobs) < MIN_FOLDED_ROWS:
            return jobs
        alike = defaultdict[Hashable, list[Job]](list)
        for job in jobs:
            if job.array is not None:
                alike[job.array.job_id, _row_key(job)].append(job)
        folded = {id(tasks[0]): tasks for tasks in alike.values() if len(tasks) >= MIN_FOLDED_ROWS}
        self._folded |= folded
        hidden = {id(job) for tasks in folded.values() for job in tasks[1:]}
        return [job for job in jobs if id(job) not in hidden] if hidden else jobs

    def row(self, job: Job) -> JobRow:
        """Return the row of a job that `fold` kept. A folded row's actions apply to exactly its tasks."""
        row = JobRow(job, self._page.context)
        if job.array is None or (tasks := self._folded.get(id(job))) is None:
            return row
        arrays = [task.array for task in tasks if task.array]
        mask: int = mask_of([array.task_id for array in arrays if array.task_id is not None])
        for array in arrays:
            if array.task_id is None:
                mask |= array.waiting
        row.label = row.target = f"{job.array.job_id}_[{format_tasks(mask)}]"
        row.url = self._page.link(array=job.array.job_id, row=_name_row(_row_key(job)))
        row.folded_tasks = mask.bit_count()
        if not job.is_pending:
            row.nodes = compress(sorted({name for task in tasks for name in task.node_names}, key=_natural_order))
        return row


def _row_key(job: Job) -> Hashable:
    """Return what the tasks of a folded row have in common, including why they have failed or wait."""
    cause = job.exit_status if job.state.is_failure else (job.reason, not job.priority) if job.is_pending else None
    return group_key(job), cause


@lru_cache(256)
def _name_row(key: Hashable) -> str:
    """Return a short name for a row in a URL, which has no room for a long list of tasks."""
    return hashlib.sha256(repr(key).encode()).hexdigest()[:8]


def _natural_order(name: str) -> tuple[str, int, str]:
    return name.rstrip("0123456789"), len(name), name
