"""Display of job arrays in squeue: pending tasks merged on one line, or expanded to one each.

The controller sends all tasks that have never run as one record. A requeued or individually updated task has its own
record, which is merged with the rest of the array if the partition and name match.
"""

from collections.abc import Collection, Sequence

import msgspec

from flurm.client import jobs
from flurm.client.jobs import format_id_ranges, parse_task_ids
from protocol.constants import NO_VAL
from protocol.messages.job_info import JobInfo

ARRAY_READS = f"{jobs.ID_READS} {jobs.REASON_READS} partition name".split()
"""The job attributes that this module uses, besides the state."""


def expand_arrays(records: Sequence[JobInfo]) -> list[JobInfo]:
    """Return the jobs with one record per pending array task."""
    return [task for job in records for task in _split_into_tasks(job, parse_task_ids(job.array_task_str or ""))]


def _split_into_tasks(job: JobInfo, tasks: Sequence[int]) -> list[JobInfo]:
    """Return a copy of a multi-task array record for each of `tasks`, or `[job]` for other records."""
    if not job.array_task_str:
        return [job]
    return [msgspec.structs.replace(job, array_task_str=None, array_task_id=task) for task in tasks]


def narrow_to_tasks(job: JobInfo, tasks: Collection[int]) -> JobInfo:
    """Restrict an array record to the given tasks. A single remaining task is shown as an ordinary task."""
    matching = [task for task in parse_task_ids(job.array_task_str or "") if task in tasks]
    return _split_into_tasks(job, matching)[0] if len(matching) == 1 else _with_tasks(job, matching)


def merge_pending_tasks(records: Sequence[JobInfo]) -> list[JobInfo]:
    """Return the jobs with each array's pending tasks merged into one record."""
    in_arrays = [job for job in records if job.array_job_id or job.array_task_str]
    array_keys = {_merge_key(job) for job in in_arrays if job.array_task_str and jobs.is_pending(job)}
    singles = [job for job in in_arrays if _is_pending_task(job) and _merge_key(job) in array_keys]
    if not singles:
        return list(records)
    singles_by_key: dict[tuple[object, ...], list[JobInfo]] = {}
    for job in singles:
        singles_by_key.setdefault(_merge_key(job), []).append(job)
    merged_ids = {id(job) for job in singles}
    return [
        _merge_records(job, singles_by_key[_merge_key(job)])
        if job.array_task_str and _merge_key(job) in singles_by_key
        else job
        for job in records
        if id(job) not in merged_ids
    ]


def _merge_records(array: JobInfo, singles: Sequence[JobInfo]) -> JobInfo:
    """Merge individual tasks into the array's record, listing every distinct pending reason."""
    merged = _with_tasks(array, [*parse_task_ids(array.array_task_str or ""), *(job.array_task_id for job in singles)])
    return msgspec.structs.replace(
        merged, state_desc=",".join(dict.fromkeys(map(jobs.format_reason, (array, *singles))))
    )


def _merge_key(job: JobInfo) -> tuple[object, ...]:
    """Return what pending array tasks must share to be on one squeue line: array, partition, name."""
    return job.array_job_id, job.partition, job.name


def _is_pending_task(job: JobInfo) -> bool:
    """Return whether the record is a single pending array task, rather than a range of them."""
    return bool(job.array_job_id) and job.array_task_id != NO_VAL and jobs.is_pending(job)


def _with_tasks(job: JobInfo, tasks: Collection[int]) -> JobInfo:
    """Return a copy of a job array record that lists exactly `tasks` and has no throttle."""
    return msgspec.structs.replace(job, array_task_str=format_id_ranges(sorted(tasks)), array_max_tasks=0)
