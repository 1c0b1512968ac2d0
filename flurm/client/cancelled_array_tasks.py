"""Detection of array tasks that were cancelled while pending, which never get a job record.

FLURM reports such tasks while it still has the array, but Slurm and accounting never do. The client therefore tracks
the pending tasks. One that disappears was cancelled, unless it could have run and been purged in the meantime.
"""

import contextlib
import math
import time
from collections.abc import Callable, Iterable

import msgspec

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.job_targets import array_task_ids
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState
from protocol.errno import Errno

PLACEHOLDER_JOB_ID = 0
"""The job ID of the placeholder record for such tasks."""

FetchRecords = Callable[[str, ControllerClient], list[wire.JobInfo]]


class ArrayTaskTracker:
    """A tracker of the pending and cancelled tasks of an array (`12`) or a single task (`12_3`).

    `_waiting` holds the tasks that were pending at time `_since_s`, and `_struck` those cancelled while pending.
    Pickled `flurm.Job` handles contain this class, so its attribute names must stay stable.
    """

    def __init__(self, pending: Iterable[int] = ()) -> None:
        """Start tracking a job array whose tasks with the IDs in `pending` are pending now."""
        self._waiting, self._since_s = set(pending), time.time()
        self._struck: set[int] = set()

    def for_task(self, task_id: int) -> ArrayTaskTracker:
        """Return a copy of the tracker restricted to one task."""
        tracker = ArrayTaskTracker(self._waiting & {task_id})
        tracker._since_s, tracker._struck = self._since_s, self._struck & {task_id}
        return tracker

    def poll(self, name: str, controller: ControllerClient, fetch: FetchRecords) -> list[wire.JobInfo]:
        """Fetch the records of job `name` and add a CANCELLED one for tasks cancelled while pending.

        `name` is an ID such as `12` or `12_3`. The pending tasks are remembered for the next poll. Raises RpcError.
        """
        array, poll_s = name.partition("_")[0], time.time()
        try:
            records = templates = fetch(name, controller)
        except RpcError as error:
            if error.number != Errno.ESLURM_INVALID_JOB_ID or name == array or not (self._waiting or self._struck):
                raise
            records, templates = [], fetch(array, controller)
        if missing := self._waiting - _task_ids(records):
            self._struck |= self._find_never_started(missing, int(array), controller)
        self._struck |= _task_ids(job for job in records if job.job_id == PLACEHOLDER_JOB_ID)
        self._waiting = _task_ids(job for job in records if jobs.is_pending(job))
        self._since_s = poll_s
        if not self._struck:
            return records or fetch(name, controller)
        return [
            *(job for job in records if job.job_id != PLACEHOLDER_JOB_ID),
            cancelled_placeholder(self._struck, templates[0]),
        ]

    def _find_never_started(self, missing: set[int], array_id: int, controller: ControllerClient) -> set[int]:
        """Return the `missing` array tasks that cannot have run, judging by accounting or MinJobAge.

        `missing` holds the IDs of tasks that were pending at the last poll and now have no record. MinJobAge is used
        only if accounting has no history of the array.
        """
        from flurm.client.purged_jobs import fetch_job_history

        if history := fetch_job_history(array_id, controller):
            return missing - _task_ids(job for job in history if jobs.is_finished(job) or not job.array_task_str)
        return missing if time.time() - self._since_s < (controller.config.min_job_age or math.inf) else set()


def cancelled_placeholder(tasks: set[int], template: wire.JobInfo) -> wire.JobInfo:
    """Build a CANCELLED record for `tasks` from another record of the same array."""
    task_id, task_ranges = (min(tasks), None) if len(tasks) == 1 else (NO_VAL, jobs.format_id_ranges(sorted(tasks)))
    return msgspec.structs.replace(
        template,
        job_id=PLACEHOLDER_JOB_ID,
        array_task_id=task_id,
        array_task_str=task_ranges,
        array_max_tasks=0,
        nodes=None,
        job_state=JobState.CANCELLED,
        state_reason=0,
        state_desc=None,
        exit_code=0,
        batch_host=None,
        end_time=0,
    )


def requested_task_ids(job: wire.JobDescription) -> list[int]:
    """Return the array task IDs of an accepted submission, or [] if they cannot be parsed."""
    with contextlib.suppress(ValueError):  # The controller accepts more syntax. The first poll finds those tasks.
        return jobs.parse_task_ids(job.array_inx or "")
    return []


def _task_ids(records: Iterable[wire.JobInfo]) -> set[int]:
    """Return the IDs of all array tasks that the job records represent."""
    return {task for job in records for task in array_task_ids(job)}
