"""Job arrays: split tasks into records, and resolve job id expressions to records.

As in Slurm, all pending tasks of an array share one meta record with the array's id. A task that starts is split off
under the next free job id. The last task keeps the array's id. Sets of tasks are bitmasks.
"""

from collections.abc import Iterator
from itertools import chain

from flurm.core.compat.dispatch import versioned
from flurm.core.jobs.targets import ArrayRequest, Target, format_tasks
from flurm.core.records.array_index import EMPTY_ARRAY_INDEX, array_task_mask
from flurm.core.records.bits import EMPTY, bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import ArrayTask, Job
from flurm.core.records.tables import allocate_job_id, put_job, put_new_jobs

__all__ = [
    "array_task_mask",
    "cancel_tasks",
    "cancelled_placeholder",
    "count_jobs",
    "count_running_tasks",
    "format_job_id",
    "format_squeue_id",
    "iter_array_records",
    "new_array",
    "next_task",
    "records_for_tasks",
    "resolve_target",
    "sorted_records",
    "split_task",
    "split_tasks",
    "target_of",
]


def new_array(job_id: int, request: ArrayRequest) -> ArrayTask:
    """Build the array fields of a new meta record that holds all tasks."""
    tasks = request.tasks
    lowest, others = _lowest_task(tasks), tasks & tasks - 1
    return ArrayTask(
        job_id=job_id,
        waiting=tasks,
        max_running=request.max_running,
        count=tasks.bit_count(),
        lowest=lowest,
        highest=tasks.bit_length() - 1,
        step=request.step or (_lowest_task(others) - lowest if others else 1),
    )


def next_task(array: ArrayTask) -> int:
    """Return the record's task id, or the lowest pending task id of a meta record."""
    return _lowest_task(array.waiting) if array.task_id is None else array.task_id


def _lowest_task(tasks: int) -> int:
    """Return the lowest array task id in a bitmask, or -1 if it is empty."""
    return (tasks & -tasks).bit_length() - 1


def split_task(cluster: Cluster, meta: Job, task_id: int) -> tuple[Cluster, Job]:
    """Split one pending task into its own record. Return the updated cluster and the task's record."""
    assert meta.array is not None
    if not meta.array.waiting & ~(1 << task_id):
        task = meta.with_(array=_as_single_task(meta.array, task_id))
        return put_job(cluster, task), task
    cluster, (task,) = split_tasks(cluster, meta, 1 << task_id)
    return cluster, task


def split_tasks(cluster: Cluster, meta: Job, tasks: int) -> tuple[Cluster, list[Job]]:
    """Split the pending array tasks in the bitmask `tasks` off the meta record, which must keep some.

    Return the cluster and the tasks' new records.
    """
    assert meta.array is not None
    records, template = [], meta.array.with_(cancelled=EMPTY) if meta.array.cancelled else meta.array
    for task_id in bit_indexes(tasks):
        cluster, job_id = allocate_job_id(cluster)
        records.append(meta.with_(id=job_id, array=_as_single_task(template, task_id)))
    cluster = put_job(cluster, meta.with_(array=meta.array.with_(waiting=meta.array.waiting & ~tasks)))
    return put_new_jobs(cluster, records), records


def _as_single_task(array: ArrayTask, task_id: int) -> ArrayTask:
    """Return a meta record's array fields converted to those of one task's own record."""
    return array.with_(task_id=task_id, waiting=EMPTY)


@versioned
def cancel_tasks(cluster: Cluster, array: ArrayTask, tasks: int) -> ArrayTask:
    """Return a meta record's array fields with the given tasks moved from pending to cancelled."""
    cancelled = array.cancelled | array.waiting & tasks
    return array.with_(waiting=array.waiting & ~tasks, cancelled=cancelled)


def cancelled_placeholder(cluster: Cluster, array_job_id: int) -> list[Job]:
    """Return a one-item list with a synthetic job for an array's cancelled tasks that have no record.

    The list is empty if there are none. Dependency checks use this record.
    """
    job = cluster.jobs.get(array_job_id)
    if job is None or job.array is None or not job.array.cancelled:
        return []
    array = job.array.with_(task_id=None, waiting=job.array.cancelled)
    return [Job(job.id, job.spec, state=JobState.CANCELLED, array=array, end_s=job.submit_s)]


def sorted_records(cluster: Cluster, array_job_id: int) -> list[Job]:
    """Return all records of an array by task id, with the meta record last."""
    records = iter_array_records(cluster, array_job_id)
    return sorted(
        records, key=lambda job: job.array.task_id if job.array and job.array.task_id is not None else 1 << 40
    )


def iter_array_records(cluster: Cluster, array_job_id: int) -> Iterator[Job]:
    """Iterate over an array's records, starting with the one that has the array's id.

    That record starts last, so a search for an unstarted or unfinished task usually stops early.
    """
    ids = cluster.arrays.get(array_job_id, EMPTY_ARRAY_INDEX).ids
    head = [array_job_id] if array_job_id in ids else []
    return map(cluster.jobs.__getitem__, chain(head, filter(array_job_id.__ne__, ids)))


def count_running_tasks(cluster: Cluster, array_job_id: int) -> int:
    """Return the number of the array's tasks that hold resources."""
    return cluster.arrays.get(array_job_id, EMPTY_ARRAY_INDEX).active


def resolve_target(cluster: Cluster, target: Target) -> list[Job]:
    """Return the job records that a job id expression such as `12_[1-3]` selects in whole or in part."""
    if target.tasks is None:
        job = cluster.jobs.get(target.job_id)
        if job is not None and job.het_components and not job.is_het_follower:
            return [
                component
                for component in cluster.components_of(job)
                if target.component in (None, component.het_components.index(component.id))
            ]
        if target.component is not None:
            return []
        if job is not None and (job.array is None or job.array.job_id != job.id):
            return [job]
        return sorted_records(cluster, target.job_id)
    return records_for_tasks(cluster, target.job_id, target.tasks)


def records_for_tasks(cluster: Cluster, array_job_id: int, tasks: int) -> list[Job]:
    """Return the array records that contain any of the given tasks, without scanning the others."""
    members, meta = cluster.arrays.get(array_job_id, EMPTY_ARRAY_INDEX), cluster.jobs.get(array_job_id)
    waiting = tasks & meta.array.waiting if meta and meta.array and array_job_id in members.ids else 0
    ids = [members.by_task[task_id] for task_id in bit_indexes(tasks & members.tasks & ~waiting)]
    return [cluster.jobs[job_id] for job_id in ([*ids, array_job_id] if waiting else ids)]


@versioned
def task_id_limit(cluster: Cluster, array_job_id: int) -> int:
    """Return the exclusive upper bound of valid task ids, allowing for a MaxArraySize lowered since submission."""
    member = cluster.jobs.get(next(iter(cluster.arrays.get(array_job_id, EMPTY_ARRAY_INDEX).ids), 0))
    array_size = member.array.highest + 1 if member and member.array else 0
    return max(array_size, cluster.settings.max_array_size)


def target_of(job: Job) -> Target:
    """Return the job id expression that selects exactly this job record."""
    return Target(job.id) if job.array is None else Target(job.array.job_id, array_task_mask(job))


def count_jobs(job: Job) -> int:
    """Return the number of jobs that a record represents: its pending tasks for a meta record, otherwise 1."""
    return job.array.waiting.bit_count() if job.array is not None and job.array.task_id is None else 1


def format_squeue_id(job: Job) -> str:
    """Format a job id as squeue does, including `12+1` for a hetjob component."""
    return (
        f"{job.het_components[0]}+{job.het_components.index(job.id)}"
        if job.id in job.het_components
        else format_job_id(job)
    )


def format_job_id(job: Job) -> str:
    """Format a job or array id as `12`, `12_3` or `12_[4-9]`."""
    if job.array is None:
        return str(job.id)
    if job.array.task_id is not None:
        return f"{job.array.job_id}_{job.array.task_id}"
    return f"{job.array.job_id}_[{format_tasks(job.array.waiting, job.array.max_running)}]"
