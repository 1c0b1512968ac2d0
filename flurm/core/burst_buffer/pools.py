"""Burst buffer pools: space accounting and admission of pending jobs."""

from collections import Counter

from flurm.core.records.burst_buffer import BufferPool, BufferPools, BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job, JobSpec


def initial_size(pools: BufferPools, spec: JobSpec) -> int:
    """Return a job's buffer size in bytes, rounded to its pool's granularity, or 0 if the pool is unknown."""
    pool = pools.find(spec.buffer_pool)
    return 0 if pool is None else pool.round_up(spec.buffer_bytes or 0)


def add_usage(pools: BufferPools, name: str | None, size: int) -> BufferPools:
    """Return the pools with `size` bytes (possibly negative) added to the usage of the named pool."""
    pool = pools.find(name)
    if pool is None or not size:
        return pools
    unfree = None if pool.unfree is None else max(0, pool.unfree + size)
    changed = pool.with_(used=pool.used + size, unfree=unfree)
    return pools.with_(known=tuple(changed if other is pool else other for other in pools.known or ()))


def merge_reported(cluster: Cluster, reported: tuple[BufferPool, ...]) -> BufferPools:
    """Return the pools that burst_buffer.lua reported, with usage recomputed from current buffers.

    A pool that is no longer reported remains, with no capacity, while buffers use it.
    """
    used = Counter[str]()
    for job in map(cluster.jobs.__getitem__, sorted(cluster.buffers)):
        if job.buffer is not None and job.spec.buffer_pool is not None:
            used[job.spec.buffer_pool] += job.buffer.size
    updated = [pool.with_(used=used.pop(pool.name, 0)) for pool in reported]
    return cluster.pools.with_(known=(*updated, *(BufferPool(name, used=size) for name, size in used.items())))


def can_stage_in(cluster: Cluster, pools: BufferPools, job: Job) -> bool:
    """Return whether stage-in can start for a job without a buffer, or for one more task of a pending array."""
    settings, spec = cluster.settings.buffers, job.spec
    if settings is None or pools.known is None:
        return False
    if job.array is not None and job.array.task_id is None:
        tasks = cluster.arrays.get(job.array.job_id, ())
        if sum(job_id in cluster.buffers and job_id in cluster.pending for job_id in tasks) >= settings.staged_tasks:
            return False
    pool = pools.find(spec.buffer_pool)
    return not spec.buffer_bytes or (
        pool is not None and pool.unavailable_bytes + initial_size(pools, spec) <= pool.total
    )


class StageInAdmission:
    """The burst buffer space tentatively granted to jobs, in request order, during one scheduling cycle."""

    def __init__(self, cluster: Cluster) -> None:
        """Start a scheduling cycle from the current burst buffer pool usage, with no job admitted yet."""
        self._cluster, self._pools = cluster, cluster.pools
        self._admitted: set[int] = set()

    def pending_reason(self, job: Job) -> Reason | None:
        """Return why a job must wait for its burst buffer, or None if it is staged in.

        If the buffer fits, reserve its space and return BURST_BUFFER_STAGE_IN. Applying that reason starts the
        stage-in.
        """
        if job.id in self._cluster.buffers:
            return _REASONS.get(job.buffer_stage, Reason.BURST_BUFFER_RESOURCES)
        if job.id not in self._admitted:
            if not can_stage_in(self._cluster, self._pools, job):
                return Reason.BURST_BUFFER_RESOURCES
            self._pools = add_usage(self._pools, job.spec.buffer_pool, initial_size(self._pools, job.spec))
            self._admitted.add(job.id)
        return Reason.BURST_BUFFER_STAGE_IN


_REASONS: dict[BufferStage | None, Reason | None] = {
    BufferStage.STAGING_IN: Reason.BURST_BUFFER_STAGE_IN,
    BufferStage.STAGED_IN: None,
}
