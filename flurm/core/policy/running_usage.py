"""The resource usage of running jobs by limit key. TRES amounts and minutes are computed on demand."""

from collections import defaultdict
from operator import attrgetter
from typing import NamedTuple

from flurm.core.policy import tres, usage
from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.policy.tres import WALL, Amounts
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.registry import CPU, MEMORY

_HELD = attrgetter("held", "gres")


class UsageBucket(NamedTuple):
    """The usage of running jobs of equal size: TRES per job, job count, node mask and minutes."""

    amounts: Amounts
    jobs: int
    nodes: int
    minutes_left: float
    minutes_unbilled: float

    @property
    def buckets(self) -> "list[UsageBucket]":
        """A list of only this bucket, for the same interface as `RunningUsage`."""
        return [self]

    def held(self, tres_id: int) -> int:
        """Return the total amount of a TRES that these jobs hold."""
        return self.amounts.get(tres_id, 0) * self.jobs


class RunningUsage:
    """The usage of running jobs with the same user, account, QOS and partition.

    It is cached until those jobs change.
    """

    def __init__(self, cluster: Cluster, now_s: int, jobs: list[Job]) -> None:
        """Look up the limits of `jobs`, a non-empty list with the same user, account, QOS and partition."""
        self._cluster, self._now_s, self._jobs = cluster, now_s, jobs
        self.limits, self.first_id = effective_limits_of(cluster, jobs[0].spec, jobs[0].partition), jobs[0].id
        self._held = {WALL: len(jobs)}
        self._buckets: list[UsageBucket] | None = None

    def advance(self, cluster: Cluster, now_s: int) -> None:
        """Switch to a new time and cluster state, and discard the jobs' cached TRES-minutes.

        The state must have the same accounts and partitions.
        """
        self._cluster, self._now_s, self._buckets = cluster, now_s, None

    def held(self, tres_id: int) -> int:
        """Return the total amount of a TRES that these jobs hold."""
        if tres_id not in self._held:
            self._held[tres_id] = (
                self._sum_allocations(tres_id)
                if tres_id in (CPU, MEMORY)
                else sum(bucket.held(tres_id) for bucket in self.buckets)
            )
        return self._held[tres_id]

    def _sum_allocations(self, tres_id: int) -> int:
        """Sum the CPUs or the memory of the jobs' allocations."""
        held = 0
        for job in self._jobs:
            for share in job.allocation.shares if job.allocation is not None else ():
                held += share.held.cpus if tres_id == CPU else share.held.memory_mib
        return held

    @property
    def buckets(self) -> list[UsageBucket]:
        """The jobs' usage, grouped by job size."""
        if self._buckets is None:
            by_size = defaultdict(list)
            for job in self._jobs:
                assert job.allocation is not None
                by_size[job.spec.licenses, *map(_HELD, job.allocation.shares)].append(job)
            self._buckets = [self._make_bucket(jobs) for jobs in by_size.values()]
        return self._buckets

    def _make_bucket(self, jobs: list[Job]) -> UsageBucket:
        """Summarize jobs of equal size, with minutes scaled by the QOS usage factor."""
        first, now_s, nodes, remaining_s, unbilled_s = jobs[0], self._now_s, 0, 0, 0
        for job in jobs:
            nodes |= job.allocation.node_mask if job.allocation else 0
            remaining_s += max(0, job.expected_end_s(now_s) - now_s)
            unbilled_s += usage.unbilled_s(self._cluster, job, now_s)
        assert first.allocation is not None
        amounts = tres.allocated_tres(self._cluster, first.spec, first.partition, first.allocation)
        factor = self.limits.qos_value("usage_factor", 1) / 60
        return UsageBucket(amounts, len(jobs), nodes, remaining_s * factor, unbilled_s * factor)


def collect_running_usage(cluster: Cluster, now_s: int, active_jobs: ActiveJobIndex) -> list[RunningUsage]:
    """Return the running jobs' usage against limits, with one item per user, account, QOS and partition.

    The order does not depend on cache history, so floating-point sums of minutes are reproducible.
    """
    cache: dict[object, RunningUsage] = active_jobs.group_cache(_limit_key)
    for limit_key, jobs in active_jobs.group_by(_limit_key).items():
        if limit_key in cache:
            cache[limit_key].advance(cluster, now_s)
        elif limit_key is not None:
            cache[limit_key] = RunningUsage(cluster, now_s, [jobs[job_id] for job_id in sorted(jobs)])
    return sorted(cache.values(), key=attrgetter("first_id"))


def _limit_key(job: Job) -> object:
    """Return a job's (uid, user, account, QOS, partition), or None if limits no longer count it."""
    if job.allocation is None or job.is_completing:
        return None
    spec = job.spec
    return spec.user_id, spec.user_name, spec.account, spec.qos, job.partition
