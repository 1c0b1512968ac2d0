"""Matching of job records against ID expressions such as `12`, `12_3`, `12_[3-5%2]` and `12+1`."""

import re

import msgspec

from flurm.client import jobs
from flurm.client.errors import RpcError
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.bits import bit_indexes
from protocol.constants import NO_VAL
from protocol.errno import Errno
from protocol.job_ids import JOB_ID_PATTERN
from protocol.messages.job_info import JobInfo

_TRUNCATED_TASK_LIST = re.compile(r"([0-9]+)_\[[^]%]*(?:\.\.\.\])?")
"""A long task list as squeue prints it. Slurm's squeue may truncate it in the middle of a number."""


def parse_job_target(name: str) -> Target:
    """Parse a job ID expression. Raises RpcError if it is invalid or truncated."""
    if truncated := _TRUNCATED_TASK_LIST.fullmatch(name):
        advice = f"the task list is truncated; use {truncated[1]} for the whole array"
        raise RpcError(Errno.ESLURM_INVALID_JOB_ID, f"Invalid job id {name!r}: {advice}")
    target = parse_target(name)
    if target is None or not re.fullmatch(JOB_ID_PATTERN, str(target.job_id)):
        expected = "expected an id such as 12, 12_3, 12_[3-5] or 12+0"
        raise RpcError(Errno.ESLURM_INVALID_JOB_ID, f"Invalid job id {name!r}: {expected}")
    return target


def is_task_range(target: Target) -> bool:
    """Return whether the target names more than one array task."""
    return target.tasks is not None and target.tasks.bit_count() > 1


def array_task_ids(job: JobInfo) -> list[int]:
    """Return the array task IDs that a record represents, or [] for a non-array job."""
    if job.array_task_str:
        return jobs.parse_task_ids(job.array_task_str)
    return [job.array_task_id] if job.array_job_id and job.array_task_id != NO_VAL else []


def filter_by_target(records: list[JobInfo], target: Target) -> list[JobInfo]:
    """Return the records that match `target`, narrowing shared array records to the requested tasks."""
    if target.component is not None:
        return [job for job in records if (job.het_job_id, job.het_job_offset) == (target.job_id, target.component)]
    if target.tasks is None:
        return records
    task_ids = set(bit_indexes(target.tasks))
    matches = ((job, sorted(task_ids.intersection(array_task_ids(job)))) for job in records)
    return [with_tasks(job, tasks) for job, tasks in matches if tasks and job.array_job_id == target.job_id]


def with_tasks(job: JobInfo, tasks: list[int]) -> JobInfo:
    """Return a copy of a job array record that represents only the given task IDs."""
    task_id, task_ranges = (tasks[0], None) if len(tasks) == 1 else (NO_VAL, jobs.format_id_ranges(tasks))
    return msgspec.structs.replace(job, array_task_id=task_id, array_task_str=task_ranges)
