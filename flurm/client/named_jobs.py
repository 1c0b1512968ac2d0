"""Which of a job's records a name means, as squeue prints it: `12`, `12_3`, `12_[3-5%2]`, `12+1`."""

from __future__ import annotations

import re

import msgspec

from flurm.client import jobs
from flurm.client.errors import Refused
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.bits import bits_of
from protocol.constants import NO_VAL
from protocol.errno import Errno
from protocol.job_ids import JOB_ID
from protocol.messages import JobInfo

__all__ = ["is_range", "narrowed", "target_of", "tasks_of"]

_CUT_OFF = re.compile(r"([0-9]+)_\[[^]%]*(?:\.\.\.\])?")
"""As squeue prints a long list: Slurm's just stops, also within a number."""


def target_of(name: str) -> Target:
    """Raises Refused."""
    if cut := _CUT_OFF.fullmatch(name):
        advice = f"the task list is truncated; use {cut[1]} for the whole array"
        raise Refused(Errno.ESLURM_INVALID_JOB_ID, f"Invalid job id {name!r}: {advice}")
    target = parse_target(name)
    if target is None or not re.fullmatch(JOB_ID, str(target.job_id)):
        expected = "expected an id such as 12, 12_3, 12_[3-5] or 12+0"
        raise Refused(Errno.ESLURM_INVALID_JOB_ID, f"Invalid job id {name!r}: {expected}")
    return target


def is_range(target: Target) -> bool:
    """Whether it names several tasks."""
    return target.tasks is not None and target.tasks.bit_count() > 1


def tasks_of(job: JobInfo) -> list[int]:
    """Those of an array that a record stands for."""
    if job.array_task_str:
        return jobs.task_ids(job.array_task_str)
    return [job.array_task_id] if job.array_job_id and job.array_task_id != NO_VAL else []


def narrowed(records: list[JobInfo], target: Target) -> list[JobInfo]:
    """Those that are meant; one that tasks share stands for no others than are."""
    if target.part is not None:
        return [job for job in records if (job.het_job_id, job.het_job_offset) == (target.job_id, target.part)]
    if target.tasks is None:
        return records
    wanted = set(bits_of(target.tasks))
    having = ((job, sorted(wanted.intersection(tasks_of(job)))) for job in records)
    return [_with_tasks(job, tasks) for job, tasks in having if tasks and job.array_job_id == target.job_id]


def _with_tasks(job: JobInfo, tasks: list[int]) -> JobInfo:
    one, several = (tasks[0], None) if len(tasks) == 1 else (NO_VAL, jobs.ranges(tasks))
    return msgspec.structs.replace(job, array_task_id=one, array_task_str=several)
