"""Index of pending and active jobs by user and job name, for --dependency=singleton.

A key with one job maps to its ID. Several jobs with one name usually have consecutive IDs, so they are stored as one
bitmask for each non-empty chunk of `_CHUNK_SIZE` IDs.
"""

from collections.abc import Iterable, Iterator

from immutables import Map

from flurm.core.records.jobs import Job

SingletonKey = tuple[int, str]
_Ids = int | Map[int, int]
SingletonIndex = Map[SingletonKey, _Ids]
_CHUNK_SIZE = 256


def singleton_key(job: Job) -> SingletonKey:
    """Return the (uid, job name) by which a singleton dependency matches jobs."""
    return job.spec.user_id, job.script.name


def job_ids_for(index: SingletonIndex, key: SingletonKey) -> Iterable[int]:
    """Return the IDs of the jobs with this user and name, in ascending order."""
    return _iter_ids(_as_chunks(index.get(key)))


def update_job(index: SingletonIndex, before: Job | None, job: Job | None) -> SingletonIndex:
    """Return the index of jobs by user and name (for singletons), updated for a changed job.

    `before` is None if the job was not pending or active, and `job` is None if it no longer is.
    """
    if before is job or (before is not None and job is not None and singleton_key(before) == singleton_key(job)):
        return index
    if before is not None:
        index = _remove_job(index, before)
    if job is None:
        return index
    key = singleton_key(job)
    return index.set(key, _add_id(index.get(key), job.id))


def add_jobs(index: SingletonIndex, jobs: Iterable[Job]) -> SingletonIndex:
    """Return the index of jobs by user and name (for singletons) with these jobs added.

    They must not be in it yet.
    """
    updates: dict[SingletonKey, _Ids] = {}
    for job in jobs:
        key = job.spec.user_id, job.script.name
        ids = updates.get(key) or (index.get(key) if index else None)
        updates[key] = job.id if ids is None else _add_id(ids, job.id)
    return index.update(pair for pair in updates.items())  # A generator lets other threads run meanwhile.


def _add_id(ids: _Ids | None, job_id: int) -> _Ids:
    """Add a job ID to a compact ID set: None if empty, a single ID, or bitmasks by chunk of IDs."""
    if ids is None:
        return job_id
    table, (chunk, bit) = _as_chunks(ids), divmod(job_id, _CHUNK_SIZE)
    return table.set(chunk, table.get(chunk, 0) | 1 << bit)


def _remove_job(index: SingletonIndex, job: Job) -> SingletonIndex:
    """Return the index of jobs by user and name (for singletons) without a job that it contains."""
    key = singleton_key(job)
    ids = index[key]
    if isinstance(ids, int):
        return index.delete(key)
    chunk, bit = divmod(job.id, _CHUNK_SIZE)
    mask = ids[chunk] & ~(1 << bit)
    remaining = ids.set(chunk, mask) if mask else ids.delete(chunk)
    is_single = len(remaining) == 1 and sum(remaining.values()).bit_count() == 1
    return index.set(key, next(_iter_ids(remaining)) if is_single else remaining)


def _as_chunks(ids: _Ids | None) -> Map[int, int]:
    """Convert a compact set of job IDs, which may be None or one ID, to bitmasks by chunk of IDs."""
    if isinstance(ids, int):
        return Map({ids // _CHUNK_SIZE: 1 << ids % _CHUNK_SIZE})
    return Map() if ids is None else ids


def _iter_ids(table: Map[int, int]) -> Iterator[int]:
    """Yield the job IDs in a map from chunk number to bitmask, in ascending order.

    This is lazy because most callers need only the first.
    """
    for chunk in sorted(table):
        mask = table[chunk]
        while mask:
            yield chunk * _CHUNK_SIZE + (mask & -mask).bit_length() - 1
            mask &= mask - 1
