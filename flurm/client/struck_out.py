"""Tasks that are cancelled while they wait together with others: they are struck out of the array, and get no record.

FLURM tells of them for as long as it has the array. Slurm never does, nor does a history. So who holds an array notes
which of its tasks wait: one that is then found nowhere was struck out, unless it can have run and been forgotten.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Iterable

import msgspec

from flurm.client import jobs
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from protocol import messages as wire
from protocol.constants import NO_VAL, JobState
from protocol.errno import Errno

__all__ = ["NO_RECORD", "Roll", "standing_for", "tasks_asked_for"]

NO_RECORD = 0
"""The job id of what stands for such tasks."""

Ask = Callable[[str, Controller], list[wire.JobInfo]]


class Roll:
    """The tasks of one name, `12` or `12_3`, that were last known to wait together; at first, these."""

    def __init__(self, waiting: Iterable[int] = ()) -> None:
        self._waiting, self._since_s = set(waiting), time.time()
        self._struck: set[int] = set()

    def of_task(self, task_id: int) -> Roll:
        """What it knows of one task."""
        own = Roll(self._waiting & {task_id})
        own._since_s, own._struck = self._since_s, self._struck & {task_id}
        return own

    def called(self, name: str, controller: Controller, ask: Ask) -> list[wire.JobInfo]:
        """The records that `ask` gives, and one for the tasks that were struck out. Raises Refused."""
        array, asked_s = name.partition("_")[0], time.time()
        try:
            found = like = ask(name, controller)
        except Refused as error:
            if error.number != Errno.ESLURM_INVALID_JOB_ID or name == array or not (self._waiting or self._struck):
                raise
            found, like = [], ask(array, controller)
        if missing := self._waiting - _tasks(found):
            self._struck |= self._never_begun(missing, int(array), controller)
        self._struck |= _tasks(job for job in found if job.job_id == NO_RECORD)
        self._waiting = _tasks(job for job in found if jobs.is_pending(job))
        self._since_s = asked_s
        if not self._struck:
            return found or ask(name, controller)
        return [*(job for job in found if job.job_id != NO_RECORD), standing_for(self._struck, like[0])]

    def _never_begun(self, missing: set[int], array_id: int, controller: Controller) -> set[int]:
        from flurm.client.remembered import recorded

        if history := recorded(array_id, controller):
            return missing - _tasks(job for job in history if jobs.is_over(job) or not job.array_task_str)
        return missing if time.time() - self._since_s < (controller.config.min_job_age or math.inf) else set()


def standing_for(tasks: set[int], like: wire.JobInfo) -> wire.JobInfo:
    """What stands for these tasks, made from another record of their array."""
    one, several = (min(tasks), None) if len(tasks) == 1 else (NO_VAL, jobs.ranges(sorted(tasks)))
    return msgspec.structs.replace(
        like, job_id=NO_RECORD, array_task_id=one, array_task_str=several, array_max_tasks=0, nodes=None,
        job_state=JobState.CANCELLED, state_reason=0, state_desc=None, exit_code=0, batch_host=None, end_time=0,
    )  # fmt: skip


def tasks_asked_for(job: wire.JobDescription) -> list[int]:
    """Those of an array that a controller has accepted."""
    with contextlib.suppress(ValueError):  # it takes odd spellings too: then the first look tells
        return jobs.task_ids(job.array_inx or "")
    return []


def _tasks(records: Iterable[wire.JobInfo]) -> set[int]:
    return {
        task
        for job in records
        if job.array_job_id
        for task in (jobs.task_ids(job.array_task_str) if job.array_task_str else [job.array_task_id])
    }
