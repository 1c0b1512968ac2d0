"""Who waits for whom: an index beside the jobs, so that a change of one job costs only those that wait for it.

A job waits for job ids (of single jobs, of arrays) or, as a singleton, for its namesakes. `Cluster.awaited` has the
waiting jobs by that; `Cluster.stirred` what has changed of it since somebody looked, which `apply` has done at the end
of each command (`flurm.core.jobs.dependents`). Of an array both also say which tasks: thousands may wait for one each.
"""

from collections import Counter
from collections.abc import Iterator
from operator import attrgetter

from immutables import Map

from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Dependency, Job
from flurm.core.records.members import tasks_of
from flurm.core.records.namesakes import name_of

SINGLETON, AFTERCORR = "singleton", "aftercorr"
Awaited = int | tuple[int, str]
"""A job id, or a user with the name of his jobs."""
Waiting = Map[Awaited, Map[int, int]]
"""By what is waited for: the ids of the waiting jobs, each with the one task that matters to it, or `ALL`."""
ALL = -1
"""Also as a mask of tasks."""


_JOB_ID = attrgetter("job_id")
_NO_JOB = 0
"""What a singleton's condition has there."""


def awaited_by(job: Job, dependency: Dependency) -> Awaited:
    """What a job waits for with this condition."""
    return name_of(job) if dependency.kind == SINGLETON else dependency.job_id


def with_job(waiting: Waiting, before: Job | None, job: Job | None) -> Waiting:
    """The index after a job has changed; None: it was not there, or is gone."""
    if not (before is not None and before.dependencies) and not (job is not None and job.dependencies):
        return waiting
    old, new = _all_awaited(before), _all_awaited(job)
    if old == new:
        return waiting
    for key in old.keys() - new.keys():
        left = waiting[key].delete(before.id)  # type: ignore[union-attr]
        waiting = waiting.set(key, left) if left else waiting.delete(key)
    for key, task in new.items() - old.items():
        waiting = waiting.set(key, waiting.get(key, Map()).set(job.id, task))  # type: ignore[union-attr]
    return waiting


def _all_awaited(job: Job | None) -> dict[Awaited, int]:
    if job is None or not job.dependencies or job.state is not JobState.PENDING:
        return {}
    found: dict[Awaited, int] = dict.fromkeys(map(_JOB_ID, job.dependencies), ALL)
    if found.pop(_NO_JOB, None):
        found[name_of(job)] = ALL
    own = None if job.array is None else job.array.task_id
    if of_tasks := [each for each in job.dependencies if each.task_id is not None or each.kind == AFTERCORR]:
        times = Counter(map(_JOB_ID, job.dependencies))
        for each in of_tasks:
            task = own if each.whole_array else each.task_id
            found[each.job_id] = ALL if task is None or times[each.job_id] > 1 else task
    return found


def stirred_by(waiting: Waiting, before: Job | None, job: Job) -> Iterator[tuple[Awaited, int]]:
    """What somebody waits for of this job that has changed, and the mask of the tasks that have."""
    if not waiting:
        return
    was, now = (0, _tasks(job)) if before is None else (_tasks(before), _tasks(job))
    tasks = was ^ now if before is not None and _condition(before) == _condition(job) else was | now
    for each in (before, job) if tasks else ():
        if each is not None:
            yield from ((key, tasks) for key in _known_as(each) if key in waiting)
    if before is not None and tasks:  # a namesake that is submitted lets no singleton go
        yield from ((name, ALL) for name in (name_of(before), name_of(job)) if name in waiting)


def _tasks(job: Job) -> int:
    return ALL if job.array is None else tasks_of(job) or ALL


def _condition(job: Job) -> tuple[object, ...]:
    """All of a job that a dependency may ask for, but for the tasks that it stands for."""
    is_rest = job.array is not None and job.array.task_id is None
    return job.state, job.start_s, job.completing, job.is_completing, job.script.name, is_rest, job.parts, job.buffer


def _known_as(job: Job) -> Iterator[Awaited]:
    yield job.id
    if job.array is not None:
        yield job.array.job_id
