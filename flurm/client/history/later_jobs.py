"""The jobs that retry or continue a job. Only their submit lines have the link, so accounting is searched."""

from collections.abc import Sequence
from typing import NamedTuple

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.history.recent import search_jobs
from flurm.client.job_targets import array_task_ids, with_tasks
from flurm.slurm.provenance import RETRIES, Provenance
from protocol.constants import JobState
from protocol.job_history import Selection
from protocol.messages import JobInfo

MAX_RETRIES_FOLLOWED = 100
_NO_TASK = -1


class LaterJob(NamedTuple):
    """A job that follows another. `kind` is that of its `Link`, and `tasks` is empty unless it is an array."""

    job_id: int
    kind: str
    tasks: set[int]


def find_later_jobs(job: JobInfo, controller: ControllerClient) -> list[LaterJob]:
    """Return the jobs that follow a job or any task of its array, oldest first. Raises CommandError or RpcError."""
    job_id, found = job.array_job_id or job.job_id, dict[int, LaterJob]()
    for record in search_jobs(controller, job.user_id, job.submit_time, Selection(follows=job_id)):
        link, later_id = Provenance.parse(record.submit_line).link, record.array_job_id or record.job_id
        if link is not None and link.job_id == job_id:
            found.setdefault(later_id, LaterJob(later_id, link.kind, set())).tasks.update(array_task_ids(record))
    return [found[later_id] for later_id in sorted(found)]


def with_latest_retries(records: Sequence[JobInfo], controller: ControllerClient) -> list[JobInfo]:
    """Replace each of a job's or an array's records by that of its latest retry. Raises CommandError or RpcError."""
    by_task = {task: job for job in records for task in array_task_ids(job) or [_NO_TASK]}
    retries: dict[int, list[JobInfo]] = {}
    unexamined = [[*records]]
    while unexamined and len(retries) < MAX_RETRIES_FOLLOWED:
        unsuccessful = [job for job in unexamined.pop() if jobs.base_state(job) > JobState.COMPLETE]
        earliest = min(unsuccessful, key=lambda job: job.submit_time, default=None)
        for later in find_later_jobs(earliest, controller) if earliest else ():
            if later.kind == RETRIES and later.job_id not in retries:
                retries[later.job_id] = job_monitor.fetch_all_tasks(str(later.job_id), controller)
                unexamined.append(retries[later.job_id])
    if not retries:
        return [*records]
    for _, newer in sorted(retries.items()):
        by_task |= {task: job for job in newer for task in array_task_ids(job) or [_NO_TASK] if task in by_task}
    return [job if not job.array_task_str else with_tasks(job, [task]) for task, job in by_task.items()]
