"""The order of the pending queue, and which of its jobs are to be considered at all.

As in Slurm: jobs in reservations first, then those whose QOS preempts others, then by the tier of their partitions, by
priority, and by age.
"""

from __future__ import annotations

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Job

_Rank = list[tuple[int, int, int]]
_RESERVED = 1 << 29
_PENDING, _NO_FLAGS = JobState.PENDING, JobFlag.NONE


def queue_order(cluster: Cluster, now_s: int) -> tuple[int, ...]:
    """Ids of all pending jobs that may be considered now, the first to start first. Array records are one entry."""
    tiers = {partition.name: partition.priority_tier for partition in cluster.partitions.values()}
    might, ranks, ranked = _might(cluster), dict[tuple[object, ...], _Rank](), dict[int, _Rank]()
    for job in map(cluster.jobs.__getitem__, sorted(cluster.pending)):  # mostly that is their order already
        if is_ready(job, now_s):
            spec = job.spec
            named = spec.partitions or (job.partition,)
            if (rank := ranks.get(kind := (named, spec.qos, spec.reservation))) is None:
                tier = max(tiers.get(name, 0) for name in named) + might.get(spec.qos, 0)
                rank = ranks[kind] = ranked.setdefault(-tier - (_RESERVED if spec.reservation else 0), [])
            rank.append((-job.priority, job.submit_s, job.id))
    return tuple([key[2] for tier in sorted(ranked) for key in sorted(ranked[tier])])


def _might(cluster: Cluster) -> dict[str | None, int]:
    """By QOS, above any tier: more than of each that it preempts, or the next of those would take the room it made."""
    every = list(cluster.registry.qos.values()) if cluster.scheduling.preempting.by == "qos" else []
    levels: dict[int, int] = {}
    for _ in every:
        before = levels
        levels = {
            each.id: max((before.get(i, 0) + 1 for i in each.preempts if i != each.id), default=0) for each in every
        }
        if levels == before:
            break
    return {each.name: levels[each.id] << 16 for each in every}


def is_ready(job: Job, now_s: int) -> bool:
    """Whether nothing but resources and limits keeps the job: not held, begin time reached, dependencies gone."""
    if job.priority == 0 or job.dependencies or job.spec.begin_s > now_s:
        return False
    return job.state is _PENDING and (job.flags is _NO_FLAGS or job.is_pending)


def next_begin_s(cluster: Cluster, now_s: int) -> int | None:
    """The earliest begin time that is still to come among pending jobs: when the queue changes by itself."""
    times = [job.spec.begin_s for job in map(cluster.jobs.__getitem__, cluster.pending) if job.spec.begin_s > now_s]
    return min(times, default=None)


def partitions_to_try(cluster: Cluster, job: Job) -> list[str]:
    """The partitions that a job may run in, by descending tier, else in the order named."""
    named = job.spec.partitions or (job.partition,)
    if len(named) == 1:
        return list(named)
    known = [name for name in named if name in cluster.partitions]
    return sorted(known, key=lambda name: -cluster.partitions[name].priority_tier)
