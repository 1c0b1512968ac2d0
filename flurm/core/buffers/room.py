"""Pools: what is taken of them, and whether a waiting job's buffer can be made."""

from collections import Counter

from flurm.core.records.buffers import Pool, Pools, Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job, JobSpec


def size_of(pools: Pools, spec: JobSpec) -> int:
    """The bytes that a job's buffer begins with."""
    pool = pools.named(spec.buffer_pool)
    return 0 if pool is None else pool.rounded(spec.buffer_bytes or 0)


def with_taken(pools: Pools, name: str | None, size: int) -> Pools:
    """The pools with so much more taken of one, or less."""
    pool = pools.named(name)
    if pool is None or not size:
        return pools
    unfree = None if pool.unfree is None else max(0, pool.unfree + size)
    changed = pool.with_(used=pool.used + size, unfree=unfree)
    return pools.with_(known=tuple(changed if each is pool else each for each in pools.known or ()))


def as_told(cluster: Cluster, told: tuple[Pool, ...]) -> Pools:
    """The pools that the script names now; one that it names no more is empty, and stays while buffers are in it."""
    used = Counter[str]()
    for job in map(cluster.jobs.__getitem__, sorted(cluster.buffers)):
        if job.buffer is not None and job.spec.buffer_pool is not None:
            used[job.spec.buffer_pool] += job.buffer.size
    named = [pool.with_(used=used.pop(pool.name, 0)) for pool in told]
    return cluster.pools.with_(known=(*named, *(Pool(name, used=size) for name, size in used.items())))


def has_room(cluster: Cluster, pools: Pools, job: Job) -> bool:
    """Whether the stage-in of a job without a buffer may begin; of an array's waiting rest, that of one more task."""
    terms, spec = cluster.settings.buffers, job.spec
    if terms is None or pools.known is None:
        return False
    if job.array is not None and job.array.task_id is None:
        tasks = cluster.arrays.get(job.array.job_id, ())
        if sum(each in cluster.buffers and each in cluster.pending for each in tasks) >= terms.staged_tasks:
            return False
    pool = pools.named(spec.buffer_pool)
    return not spec.buffer_bytes or (pool is not None and pool.taken + size_of(pools, spec) <= pool.total)


class Claims:
    """Which jobs one scheduling pass has room for, in the order in which it asks."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._pools = cluster, cluster.pools
        self._admitted: set[int] = set()

    def reason_to_wait(self, job: Job) -> Reason | None:
        """Why a job that asks for a buffer does not start. To be told that it is being staged in begins that."""
        if job.id in self._cluster.buffers:
            return _REASONS.get(job.buffer_stage, Reason.BURST_BUFFER_RESOURCES)
        if job.id not in self._admitted:
            if not has_room(self._cluster, self._pools, job):
                return Reason.BURST_BUFFER_RESOURCES
            self._pools = with_taken(self._pools, job.spec.buffer_pool, size_of(self._pools, job.spec))
            self._admitted.add(job.id)
        return Reason.BURST_BUFFER_STAGE_IN


_REASONS: dict[Stage | None, Reason | None] = {Stage.STAGING_IN: Reason.BURST_BUFFER_STAGE_IN, Stage.STAGED_IN: None}
