"""The rank of a pending job in the queue, separately for each of its partitions and QOS.

As in Slurm, jobs in reservations come first, then jobs whose QOS can preempt others. Further criteria are partition
tier, priority, and time of submission or last requeue. An array's records stay together in task order.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from flurm.core.jobs.arrays import next_task
from flurm.core.policy.priority import priority_in
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec

SortKey = tuple[int, int, int, int, int, int, int]
"""(negated level, negated priority, time, array or job ID, task, option number, job ID). The lowest key comes first."""
_RESERVATION_LEVEL = 1 << 29


class JobOption(NamedTuple):
    """A QOS of a job, and those of its partitions in which it has one and the same rank under that QOS."""

    key: SortKey
    qos: str | None
    partitions: tuple[str, ...]


class Ranking(NamedTuple):
    """The parts of the configuration that determine the ranks of jobs."""

    tiers: dict[str, int]
    qos_levels: dict[str | None, int]
    hetjob_priority: str

    @classmethod
    def of(cls, cluster: Cluster) -> Ranking:
        """Return the ranking rules of a cluster."""
        tiers = {partition.name: partition.priority_tier for partition in cluster.partitions.values()}
        return cls(tiers, _qos_preempt_levels(cluster), cluster.scheduling.backfill.hetjob_priority)

    def best_key(self, cluster: Cluster, job: Job) -> SortKey:
        """Return the sort key of a job's highest-ranked option."""
        if job.het_components or (level := self.single_level(job.spec)) is None:
            return self.options_of(cluster, job)[0].key
        return sort_key(job, level, job.priority, 0)

    def single_level(self, spec: JobSpec) -> int | None:
        """Return the level of a request with one partition, one QOS and no reservation, or None for any other."""
        if len(spec.partitions) != 1 or spec.qos_choices or spec.reservation:
            return None
        return self.tiers.get(spec.partitions[0], 0) + self.qos_levels.get(spec.qos, 0)

    def options_of(self, cluster: Cluster, job: Job) -> list[JobOption]:
        """Return the places that a job has in the queue, best first."""
        if job.het_components:
            return [self._hetjob_option(cluster, job)]
        by_rank: dict[tuple[int, int, str | None], list[str]] = {}
        for level, priority, qos, partition in self._ranks(job):
            by_rank.setdefault((level, priority, qos), []).append(partition)
        return sorted(
            JobOption(sort_key(job, level, priority, number), qos, tuple(partitions))
            for number, ((level, priority, qos), partitions) in enumerate(by_rank.items())
        )

    def _ranks(self, job: Job) -> Iterator[tuple[int, int, str | None, str]]:
        """Yield (level, priority, QOS, partition) for each combination of a job's QOS and partitions."""
        spec = job.spec
        for qos in spec.qos_choices or (spec.qos,):
            level = self.qos_levels.get(qos, 0) + (_RESERVATION_LEVEL if spec.reservation else 0)
            for name in requested_partitions(job):
                yield level + self.tiers.get(name, 0), priority_in(job, name, qos), qos, name

    def _hetjob_option(self, cluster: Cluster, job: Job) -> JobOption:
        """Return the single option of a heterogeneous job's component, which covers all components' partitions.

        The components choose their partitions together, so each has the rank of its lowest choice. bf_hetjob_prio
        combines the ranks of all components.
        """
        components = cluster.components_of(job)
        ranked = components if self.hetjob_priority else [job]
        levels, priorities = zip(*(min(rank[:2] for rank in self._ranks(each)) for each in ranked), strict=True)
        partitions = sorted({name for each in components for name in requested_partitions(each)})
        key = sort_key(job, self._combine(levels), self._combine(priorities), 0)
        return JobOption(key, job.spec.qos, tuple(partitions))

    def _combine(self, values: tuple[int, ...]) -> int:
        """Return the minimum, mean or maximum of the components' values, as bf_hetjob_prio selects."""
        if self.hetjob_priority == "avg":
            return sum(values) // len(values)
        return min(values) if self.hetjob_priority == "min" else max(values)


def requested_partitions(job: Job) -> tuple[str, ...]:
    """Return the partitions in a job's request, or its assigned partition if the request names none."""
    return job.spec.partitions or (job.partition,)


def with_other_components(cluster: Cluster, ids: Iterable[int]) -> set[int]:
    """Return the job IDs plus the other components of heterogeneous jobs, whose rank may depend on them."""
    result = set(ids)
    return result.union(*[job.het_components for job in map(cluster.jobs.get, result) if job and job.het_components])


def sort_key(job: Job, level: int, priority: int, option_number: int) -> SortKey:
    """Build the sort key of one option of a job."""
    if (array := job.array) is None:
        # The time is `Job.record_start_s`, without the cost of a property.
        return -level, -priority, job.queued_s or job.submit_s, job.id, 0, option_number, job.id
    return -level, -priority, job.submit_s, array.job_id, next_task(array), option_number, job.id


def _qos_preempt_levels(cluster: Cluster) -> dict[str | None, int]:
    """Return a level for each QOS name, scaled to outweigh any partition tier.

    A QOS ranks above all that it preempts. Otherwise their jobs would take the resources that it frees.
    """
    all_qos = list(cluster.registry.qos.values()) if cluster.scheduling.preemption.by == "qos" else []
    levels: dict[int, int] = {}
    for _ in all_qos:
        before = levels
        levels = {
            qos.id: max((before.get(i, 0) + 1 for i in qos.preempts if i != qos.id), default=0) for qos in all_qos
        }
        if levels == before:
            break
    return {qos.name: levels[qos.id] << 16 for qos in all_qos}
