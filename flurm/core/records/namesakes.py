"""Jobs that wait or hold resources, by user and name: what a singleton has to know of (sbatch(1), --dependency).

A name of one job has its id. Else the ids mostly follow each other, as those of a loop or an array do, and are bits: a
table has a mask for each stretch of `_STRETCH` ids in which there are any.
"""

from collections.abc import Iterable, Iterator

from immutables import Map

from flurm.core.records.jobs import Job

Name = tuple[int, str]
_Ids = int | Map[int, int]
Namesakes = Map[Name, _Ids]
_STRETCH = 256


def name_of(job: Job) -> Name:
    """What a singleton waits for."""
    return job.spec.user_id, job.script.name


def of(names: Namesakes, name: Name) -> Iterable[int]:
    """The ids of the jobs of that name, the lowest first."""
    return _each(_table(names.get(name)))


def after(names: Namesakes, before: Job | None, job: Job | None) -> Namesakes:
    """The table after a job has changed; None: it neither waited nor held resources, or does no more."""
    if before is job or (before is not None and job is not None and name_of(before) == name_of(job)):
        return names
    if before is not None:
        names = _without(names, before)
    if job is None:
        return names
    name = name_of(job)
    return names.set(name, _with(names.get(name), job.id))


def with_all(names: Namesakes, jobs: Iterable[Job]) -> Namesakes:
    """The table with jobs that are not in it yet."""
    found: dict[Name, _Ids] = {}
    for job in jobs:
        name = job.spec.user_id, job.script.name
        known = found.get(name) or (names.get(name) if names else None)
        found[name] = job.id if known is None else _with(known, job.id)
    return names.update(found)


def _with(known: _Ids | None, job_id: int) -> _Ids:
    if known is None:
        return job_id
    table, (stretch, bit) = _table(known), divmod(job_id, _STRETCH)
    return table.set(stretch, table.get(stretch, 0) | 1 << bit)


def _without(names: Namesakes, job: Job) -> Namesakes:
    name = name_of(job)
    known = names[name]
    if isinstance(known, int):
        return names.delete(name)
    stretch, bit = divmod(job.id, _STRETCH)
    mask = known[stretch] & ~(1 << bit)
    left = known.set(stretch, mask) if mask else known.delete(stretch)
    is_one = len(left) == 1 and sum(left.values()).bit_count() == 1
    return names.set(name, next(_each(left)) if is_one else left)


def _table(known: _Ids | None) -> Map[int, int]:
    if isinstance(known, int):
        return Map({known // _STRETCH: 1 << known % _STRETCH})
    return Map() if known is None else known


def _each(table: Map[int, int]) -> Iterator[int]:
    """One at a time: who asks whether there is an earlier one mostly needs no second."""
    for stretch in sorted(table):
        mask = table[stretch]
        while mask:
            yield stretch * _STRETCH + (mask & -mask).bit_length() - 1
            mask &= mask - 1
