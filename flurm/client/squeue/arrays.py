"""How squeue shows job arrays: waiting tasks on one line, or each on its own.

The controller sends the tasks that have never run as one record. A task that waits again, or was changed alone, has a
record of its own, and joins the others of its array where partition and name are the same.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from flurm.client import jobs
from flurm.client.jobs import ranges, task_ids
from protocol.constants import NO_VAL
from protocol.messages import JobInfo

__all__ = ["expand_arrays", "join_tasks", "narrowed"]


def expand_arrays(found: Sequence[JobInfo]) -> list[JobInfo]:
    """Every waiting task of an array as a job of its own."""
    return [each for job in found for each in _tasks(job, task_ids(job.array_task_str or ""))]


def _tasks(job: JobInfo, wanted: Sequence[int]) -> list[JobInfo]:
    if not job.array_task_str:
        return [job]
    return [msgspec.structs.replace(job, array_task_str=None, array_task_id=each) for each in wanted]


def narrowed(job: JobInfo, wanted: Collection[int]) -> JobInfo:
    """Of the waiting tasks of an array those that are wanted; one alone is shown as a task of its own."""
    kept = [each for each in task_ids(job.array_task_str or "") if each in wanted]
    return _tasks(job, kept)[0] if len(kept) == 1 else _with_tasks(job, kept)


def join_tasks(found: Sequence[JobInfo]) -> list[JobInfo]:
    """The jobs, with the waiting tasks of each array on one line."""
    rest = {_place(job) for job in found if job.array_task_str and jobs.is_pending(job)}
    alone = [job for job in found if _is_waiting_task(job) and _place(job) in rest]
    joined: dict[tuple[object, ...], list[JobInfo]] = {}
    for job in alone:
        joined.setdefault(_place(job), []).append(job)
    gone = {id(job) for job in alone}
    return [
        _joined(job, joined[_place(job)]) if job.array_task_str and _place(job) in joined else job
        for job in found
        if id(job) not in gone
    ]


def _joined(rest: JobInfo, alone: Sequence[JobInfo]) -> JobInfo:
    """The tasks of both, with each reason that any of them waits for."""
    line = _with_tasks(rest, [*task_ids(rest.array_task_str or ""), *(job.array_task_id for job in alone)])
    return msgspec.structs.replace(line, state_desc=",".join(dict.fromkeys(map(jobs.reason, (rest, *alone)))))


def _place(job: JobInfo) -> tuple[object, ...]:
    return job.array_job_id, job.partition, job.name


def _is_waiting_task(job: JobInfo) -> bool:
    return bool(job.array_job_id) and job.array_task_id != NO_VAL and jobs.is_pending(job)


def _with_tasks(job: JobInfo, wanted: Collection[int]) -> JobInfo:
    return msgspec.structs.replace(job, array_task_str=ranges(sorted(wanted)), array_max_tasks=0)
