"""Jobs that wait or hold resources, by user and name: what a singleton has to know of (sbatch(1), --dependency).

Most names have one job, which then stands there by its id alone; else there is a table of ids, each with that of its
array, 0 for jobs of none.
"""

from collections.abc import Iterable

from immutables import Map

from flurm.core.records.jobs import Job

Name = tuple[int, str]
Namesakes = Map[Name, int | Map[int, int]]


def name_of(job: Job) -> Name:
    """What a singleton waits for."""
    return job.spec.user_id, job.script.name


def of(names: Namesakes, name: Name) -> Iterable[tuple[int, int]]:
    """The ids of the jobs of that name, each with that of its array."""
    known = names.get(name)
    return () if known is None else ((known, 0),) if isinstance(known, int) else known.items()


def after(names: Namesakes, before: Job | None, job: Job | None) -> Namesakes:
    """The table after a job has changed; None: it neither waited nor held resources, or does no more."""
    if before is job or (before is not None and job is not None and name_of(before) == name_of(job)):
        return names
    if before is not None:
        names = _without(names, before)
    return names if job is None else names.set(name_of(job), _with(names.get(name_of(job)), job))


def with_all(names: Namesakes, jobs: Iterable[Job]) -> Namesakes:
    """The table with jobs that are not in it yet."""
    found: dict[Name, int | dict[int, int]] = {}
    for job in jobs:
        name = name_of(job)
        known = found.get(name)
        if known is None and job.array is None:
            found[name] = job.id
            continue
        if not isinstance(known, dict):
            known = found[name] = {} if known is None else {known: 0}
        known[job.id] = job.array.job_id if job.array is not None else 0
    return names.update(
        (name, ids if isinstance(ids, int) and not (names and name in names) else _joined(names.get(name), ids))
        for name, ids in found.items()
    )


def _joined(known: int | Map[int, int] | None, ids: int | dict[int, int]) -> Map[int, int]:
    return _table(known).update({ids: 0} if isinstance(ids, int) else ids)


def _table(known: int | Map[int, int] | None) -> Map[int, int]:
    return Map() if known is None else Map({known: 0}) if isinstance(known, int) else known


def _without(names: Namesakes, job: Job) -> Namesakes:
    name = name_of(job)
    known = names[name]
    left = None if isinstance(known, int) else known.delete(job.id)
    return names.set(name, left) if left else names.delete(name)


def _with(known: int | Map[int, int] | None, job: Job) -> int | Map[int, int]:
    if known is None and job.array is None:
        return job.id
    return _table(known).set(job.id, job.array.job_id if job.array is not None else 0)
