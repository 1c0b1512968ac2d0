"""Reverse dependency index, so that a change to a job re-evaluates only the jobs that depend on it.

A dependency targets a job ID (of a single job or an array) or, for a singleton, a user and job name.
`Cluster.dependents_by_target` maps each target to its dependent jobs. `Cluster.changed_targets` holds the targets that
have changed and is processed at the end of each command (`flurm.core.jobs.dependents`). For arrays, both also record
the tasks involved, because thousands of jobs may each depend on one task.
"""

from collections import Counter
from collections.abc import Iterator
from operator import attrgetter

from immutables import Map

from flurm.core.records.array_index import array_task_mask
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Dependency, Job
from flurm.core.records.singleton_index import singleton_key

SINGLETON, AFTERCORR = "singleton", "aftercorr"
DependencyTarget = int | tuple[int, str]
"""A job ID, or the (uid, job name) of a singleton dependency."""
DependencyIndex = Map[DependencyTarget, Map[int, int]]
"""Maps a target to its dependent job IDs, each with the one array task that it needs, or `ALL_TASKS`."""
ALL_TASKS = -1
"""Also valid as a task mask with every bit set."""


_JOB_ID = attrgetter("job_id")
_NO_JOB = 0
"""The `job_id` of a singleton dependency."""


def dependency_target(job: Job, dependency: Dependency) -> DependencyTarget:
    """Return what a job's dependency waits for: a job ID, or (uid, job name) for a singleton."""
    return singleton_key(job) if dependency.kind == SINGLETON else dependency.job_id


def update_dependency_index(index: DependencyIndex, before: Job | None, job: Job | None) -> DependencyIndex:
    """Return the index from dependency targets to their dependent jobs, updated for a changed job.

    `before` is None for a new job, and `job` is None for a removed one.
    """
    if not (before is not None and before.dependencies) and not (job is not None and job.dependencies):
        return index
    old, new = _dependency_targets(before), _dependency_targets(job)
    if old == new:
        return index
    for key in old.keys() - new.keys():
        remaining = index[key].delete(before.id)  # type: ignore[union-attr]
        index = index.set(key, remaining) if remaining else index.delete(key)
    for key, task in new.items() - old.items():
        index = index.set(key, index.get(key, Map()).set(job.id, task))  # type: ignore[union-attr]
    return index


def _dependency_targets(job: Job | None) -> dict[DependencyTarget, int]:
    """Map each target that a pending job depends on to the array task it needs, or `ALL_TASKS`."""
    if job is None or not job.dependencies or job.state is not JobState.PENDING:
        return {}
    targets: dict[DependencyTarget, int] = dict.fromkeys(map(_JOB_ID, job.dependencies), ALL_TASKS)
    if targets.pop(_NO_JOB, None):
        targets[singleton_key(job)] = ALL_TASKS
    own_task_id = None if job.array is None else job.array.task_id
    if task_dependencies := [
        dependency for dependency in job.dependencies if dependency.task_id is not None or dependency.kind == AFTERCORR
    ]:
        counts = Counter(map(_JOB_ID, job.dependencies))
        for dependency in task_dependencies:
            task = own_task_id if dependency.whole_array else dependency.task_id
            targets[dependency.job_id] = ALL_TASKS if task is None or counts[dependency.job_id] > 1 else task
    return targets


def changed_targets(index: DependencyIndex, before: Job | None, job: Job) -> Iterator[tuple[DependencyTarget, int]]:
    """Yield the job IDs and singleton names that other jobs depend on and that a job's change affects.

    Each comes with the mask of the changed array tasks.
    """
    if not index:
        return
    old_tasks, new_tasks = (0, _task_mask(job)) if before is None else (_task_mask(before), _task_mask(job))
    tasks = (
        old_tasks ^ new_tasks
        if before is not None and _dependency_state(before) == _dependency_state(job)
        else old_tasks | new_tasks
    )
    for record in (before, job) if tasks else ():
        if record is not None:
            yield from ((key, tasks) for key in _target_ids(record) if key in index)
    if before is not None and tasks:  # Submitting a job of the same name cannot release a singleton.
        yield from ((name, ALL_TASKS) for name in (singleton_key(before), singleton_key(job)) if name in index)


def _task_mask(job: Job) -> int:
    """Return the mask of array tasks in a job record, or `ALL_TASKS` if it has none."""
    return ALL_TASKS if job.array is None else array_task_mask(job) or ALL_TASKS


def _dependency_state(job: Job) -> tuple[object, ...]:
    """Return the job attributes that a dependency can test, except for the task mask."""
    is_meta_record = job.array is not None and job.array.task_id is None
    return (
        job.state,
        job.start_s,
        job.completing,
        job.is_completing,
        job.script.name,
        is_meta_record,
        job.het_components,
        job.buffer,
    )


def _target_ids(job: Job) -> Iterator[DependencyTarget]:
    """Yield the IDs by which a dependency can refer to a job: its own and its array's."""
    yield job.id
    if job.array is not None:
        yield job.array.job_id
