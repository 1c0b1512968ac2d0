"""Who waits for whom: an index beside the jobs, so that a change of one job costs only those that wait for it.

A job waits for job ids (of single jobs, of arrays) or, as a singleton, for its namesakes. `Cluster.awaited` has the
waiting jobs by that; `Cluster.stirred` what has changed of it since somebody looked, which `apply` has done at the end
of each command (`flurm.core.jobs.dependents`).
"""

from collections.abc import Iterator
from operator import attrgetter

from immutables import Map

from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Dependency, Job
from flurm.core.records.namesakes import name_of

SINGLETON = "singleton"
Awaited = int | tuple[int, str]
"""A job id, or a user with the name of his jobs."""
Waiting = Map[Awaited, Map[int, int]]
"""By what is waited for: the ids of the waiting jobs."""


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
    for key in old - new:
        left = waiting[key].delete(before.id)  # type: ignore[union-attr]
        waiting = waiting.set(key, left) if left else waiting.delete(key)
    for key in new - old:
        waiting = waiting.set(key, waiting.get(key, Map()).set(job.id, 1))  # type: ignore[union-attr]
    return waiting


def _all_awaited(job: Job | None) -> frozenset[Awaited]:
    if job is None or not job.dependencies or job.state is not JobState.PENDING:
        return frozenset()
    found: frozenset[Awaited] = frozenset(map(_JOB_ID, job.dependencies))
    return found - {_NO_JOB} | {name_of(job)} if _NO_JOB in found else found


def stirred_by(waiting: Waiting, before: Job | None, job: Job) -> Iterator[Awaited]:
    """What somebody waits for of this job that has changed."""
    if not waiting or (before is not None and _condition(before) == _condition(job)):
        return
    for each in (before, job):
        if each is not None:
            yield from (key for key in _known_as(each) if key in waiting)
    if before is not None:  # a namesake that is submitted lets no singleton go
        yield from (name for name in (name_of(before), name_of(job)) if name in waiting)


def _condition(job: Job) -> tuple[object, ...]:
    """All of a job that a dependency may ask for."""
    tasks = job.array.waiting if job.array is not None else None
    return job.state, job.start_s, job.completing, job.is_completing, job.script.name, tasks, job.parts, job.buffer


def _known_as(job: Job) -> Iterator[Awaited]:
    yield job.id
    if job.array is not None:
        yield job.array.job_id
