"""Confirms the records of an array's ended tasks with one request, for a program that reads them in a tight loop.

An ended task may be requeued, so its record is never used unconfirmed. A listing of the array confirms it only until
the program pauses, since it may then have requeued a task or waited for one. The array is listed only after requests
for single tasks have cost about as much, so a program that reads few tasks, or pauses often, loses little.
"""

import math
import threading
import time

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.jobs import Run, run_of
from flurm.client.read_ahead import MAX_AGE_S
from protocol.errno import Errno
from protocol.messages import JobInfo

MAX_PAUSE_S = 0.01
MIN_AGE_S, AGE_FACTOR = 1.0, 10
"""A listing is used for a second, or for ten times as long as it took, but no longer than output that is read ahead."""
RECORDS_PER_REQUEST = 32
"""So many records of a listing cost about as much as a request for one task."""
MAX_TASKS = 10_000
"""The listing of a larger array would expire before it is used."""


class EndedRuns(threading.local):
    """The latest runs of an array's tasks. Each thread has its own, as another's calls would hide its pauses."""

    def __init__(self, controller: ControllerClient, array_id: int, task_count: int) -> None:
        """Prepare to list an array, without any request yet."""
        self._controller, self._array_id, self._task_count = controller, array_id, task_count
        self._runs: dict[int, Run | None] = {}
        """The run of each task that the controller has, or None if it has not ended."""
        self._expires_s, self._idle_since_s, self._unconfirmed = -math.inf, -math.inf, 0

    def confirm(self, job: JobInfo) -> bool:
        """Return whether a record of an ended task is known to be of its latest run. Raises RpcError."""
        if (now_s := time.monotonic()) > self._idle_since_s + MAX_PAUSE_S:
            self._expires_s, self._unconfirmed = -math.inf, 0
        if now_s > self._expires_s:
            self._unconfirmed += 1
            if self._task_count > MAX_TASKS or self._unconfirmed <= 1 + self._task_count // RECORDS_PER_REQUEST:
                return False
            self._runs = self._list_runs()
            listing_s = time.monotonic() - now_s
            self._expires_s, self._unconfirmed = now_s + min(max(MIN_AGE_S, AGE_FACTOR * listing_s), MAX_AGE_S), 0
        return self._runs.get(job.job_id, run_of(job)) == run_of(job)  # A purged task cannot run again.

    def note_return(self) -> None:
        """Record that control returns to the program."""
        self._idle_since_s = time.monotonic()

    def _list_runs(self) -> dict[int, Run | None]:
        try:
            records = job_monitor.fetch_job_records(str(self._array_id), self._controller)
        except RpcError as error:
            if error.number != Errno.ESLURM_INVALID_JOB_ID:
                raise
            return {}
        return {job.job_id: run_of(job) if jobs.is_finished(job) else None for job in records}
