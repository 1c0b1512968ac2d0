"""Job arrays: their records, and which of them a user means.

All waiting tasks of an array are one record whose id is the array's. A task that starts is split off under the next
free job id; the last one keeps the array's own id, so it needs no new one. (Behaviour: Slurm's job arrays page.)
"""

from collections.abc import Iterator
from itertools import chain

from flurm.core.jobs.targets import ArrayRequest, Target, describe
from flurm.core.records.bits import EMPTY, bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import ArrayTask, Job
from flurm.core.records.members import NO_MEMBERS, tasks_of
from flurm.core.records.tables import give_id, put, put_all

__all__ = [
    "cancelled_of",
    "each_record_of",
    "how_many",
    "label",
    "new_array",
    "next_task",
    "records_named",
    "records_of",
    "records_with",
    "running_tasks",
    "shown_id",
    "split",
    "split_all",
    "target_of",
    "tasks_of",
    "without",
]


def new_array(job_id: int, request: ArrayRequest) -> ArrayTask:
    """The array part of the record that holds all tasks."""
    tasks = request.tasks
    lowest, others = _lowest(tasks), tasks & tasks - 1
    return ArrayTask(
        job_id=job_id,
        waiting=tasks,
        max_running=request.max_running,
        count=tasks.bit_count(),
        lowest=lowest,
        highest=tasks.bit_length() - 1,
        step=request.step or (_lowest(others) - lowest if others else 1),
    )


def next_task(array: ArrayTask) -> int:
    """The number of a record's task, or the lowest of those that wait in it."""
    return _lowest(array.waiting) if array.task_id is None else array.task_id


def _lowest(tasks: int) -> int:
    return (tasks & -tasks).bit_length() - 1


def split(cluster: Cluster, meta: Job, task_id: int) -> tuple[Cluster, Job]:
    """Make a waiting task a record of its own; returns it (stored) and the cluster with both records."""
    assert meta.array is not None
    if not meta.array.waiting & ~(1 << task_id):
        task = meta.with_(array=_alone(meta.array, task_id))
        return put(cluster, task), task
    cluster, (task,) = split_all(cluster, meta, 1 << task_id)
    return cluster, task


def split_all(cluster: Cluster, meta: Job, tasks: int) -> tuple[Cluster, list[Job]]:
    """The same for some of the waiting tasks, of which others stay."""
    assert meta.array is not None
    own, bare = [], meta.array.with_(cancelled=EMPTY) if meta.array.cancelled else meta.array
    for task_id in bits_of(tasks):
        cluster, job_id = give_id(cluster)
        own.append(meta.with_(id=job_id, array=_alone(bare, task_id)))
    cluster = put(cluster, meta.with_(array=meta.array.with_(waiting=meta.array.waiting & ~tasks)))
    return put_all(cluster, own), own


def _alone(array: ArrayTask, task_id: int) -> ArrayTask:
    return array.with_(task_id=task_id, waiting=EMPTY)


def without(cluster: Cluster, array: ArrayTask, tasks: int) -> ArrayTask:
    """The waiting rest once these of its tasks are cancelled."""
    cancelled = array.cancelled | array.waiting & tasks if cluster.machine_version >= 2 else EMPTY
    return array.with_(waiting=array.waiting & ~tasks, cancelled=cancelled)


def cancelled_of(cluster: Cluster, array_job_id: int) -> list[Job]:
    """What stands for the cancelled tasks that have no record, if there are any: for those who wait for them."""
    job = cluster.jobs.get(array_job_id)
    if job is None or job.array is None or not job.array.cancelled:
        return []
    array = job.array.with_(task_id=None, waiting=job.array.cancelled)
    return [Job(job.id, job.spec, state=JobState.CANCELLED, array=array, end_s=job.submit_s)]


def records_of(cluster: Cluster, array_job_id: int) -> list[Job]:
    """All records of an array, the waiting rest last."""
    found = each_record_of(cluster, array_job_id)
    return sorted(found, key=lambda job: job.array.task_id if job.array and job.array.task_id is not None else 1 << 40)


def each_record_of(cluster: Cluster, array_job_id: int) -> Iterator[Job]:
    """The same for who may stop at one that has not begun, or not ended: the array's own, which is the last to, comes
    first."""
    ids = cluster.arrays.get(array_job_id, NO_MEMBERS).ids
    own = [array_job_id] if array_job_id in ids else []
    return map(cluster.jobs.__getitem__, chain(own, filter(array_job_id.__ne__, ids)))


def running_tasks(cluster: Cluster, array_job_id: int) -> int:
    """How many tasks of the array hold resources."""
    return cluster.arrays.get(array_job_id, NO_MEMBERS).active


def records_named(cluster: Cluster, target: Target) -> list[Job]:
    """The records that a user means, wholly or in part: what hooks are shown, rights are asked of, commands change."""
    if target.tasks is None:
        single = cluster.jobs.get(target.job_id)
        if single is not None and single.parts and not single.is_follower:
            return [each for each in cluster.parts_of(single) if target.part in (None, each.parts.index(each.id))]
        if target.part is not None:
            return []
        if single is not None and (single.array is None or single.array.job_id != single.id):
            return [single]
        return records_of(cluster, target.job_id)
    return records_with(cluster, target.job_id, target.tasks)


def records_with(cluster: Cluster, array_job_id: int, tasks: int) -> list[Job]:
    """Those of `records_of` that have any of these tasks, without a look at the others."""
    members, rest = cluster.arrays.get(array_job_id, NO_MEMBERS), cluster.jobs.get(array_job_id)
    waiting = tasks & rest.array.waiting if rest and rest.array and array_job_id in members.ids else 0
    ids = [members.by_task[task_id] for task_id in bits_of(tasks & members.tasks & ~waiting)]
    return [cluster.jobs[job_id] for job_id in ([*ids, array_job_id] if waiting else ids)]


def task_bound(cluster: Cluster, array_job_id: int) -> int:
    """The lowest task id that cannot be named. MaxArraySize may have been lowered since the array was submitted."""
    member = cluster.jobs.get(next(iter(cluster.arrays.get(array_job_id, NO_MEMBERS).ids), 0))
    own = member.array.highest + 1 if member and member.array and cluster.machine_version >= 2 else 0
    return max(own, cluster.settings.max_array_size)


def target_of(job: Job) -> Target:
    """What names just this record."""
    return Target(job.id) if job.array is None else Target(job.array.job_id, tasks_of(job))


def how_many(job: Job) -> int:
    """The jobs that a record stands for."""
    return job.array.waiting.bit_count() if job.array is not None and job.array.task_id is None else 1


def shown_id(job: Job) -> str:
    """As squeue prints it: its `label`, or `12+1` for a part of a heterogeneous job."""
    return f"{job.parts[0]}+{job.parts.index(job.id)}" if job.id in job.parts else label(job)


def label(job: Job) -> str:
    """The job's id as users read it: `12`, `12_3` or `12_[4-9]`."""
    if job.array is None:
        return str(job.id)
    if job.array.task_id is not None:
        return f"{job.array.job_id}_{job.array.task_id}"
    return f"{job.array.job_id}_[{describe(job.array.waiting, job.array.max_running)}]"
