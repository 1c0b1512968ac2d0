"""The resource usage of running jobs in each association and QOS scope.

The table is persistent: when a job starts or ends, only the groups that count it are replaced, and earlier tables stay
valid. A sum of held TRES is computed on first use and then carried over from table to table. Node masks and
TRES-minutes cannot be updated by subtraction, so they are combined from cached values for each limit key.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property
from operator import attrgetter, is_
from typing import NamedTuple

from immutables import Map

from flurm.core.policy import tres, usage
from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.policy.assoc_qos_limits import UsageGroup
from flurm.core.policy.effective_limits import EffectiveLimits, effective_limits_of
from flurm.core.policy.tres import WALL, Amounts
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.registry import CPU, MEMORY
from flurm.core.records.scheduling import LimitKey, limit_key_of

_HELD = attrgetter("held", "gres")
_TABLES = attrgetter("registry", "partitions", "accounting", "settings", "scheduling")


class UsageBucket(NamedTuple):
    """The usage of running jobs of equal size: TRES per job, job count, node mask and minutes."""

    amounts: Amounts
    jobs: int
    nodes: int
    minutes_left: float
    minutes_unbilled: float


class RunningUsage:
    """The usage of running jobs with the same user, account, QOS and partition."""

    def __init__(self, limits: EffectiveLimits, jobs: Map[int, Job]) -> None:
        """Store the jobs by ID. Their usage is computed on demand."""
        self.limits, self.jobs = limits, jobs
        self._by_size: list[tuple[Amounts, int, list[Job]]] = []
        self._buckets: tuple[tuple[int, int], list[UsageBucket]] | None = None

    @cached_property
    def first_id(self) -> int:
        """The lowest job ID."""
        return min(self.jobs)

    @cached_property
    def nodes(self) -> int:
        """The mask of the jobs' nodes."""
        return _nodes_of(self.jobs.values())

    def buckets(self, cluster: Cluster, now_s: int) -> list[UsageBucket]:
        """Return the jobs' usage by job size, with minutes scaled by the QOS usage factor."""
        times = now_s, cluster.priority_state.calculated_s
        if self._buckets is None or self._buckets[0] != times:
            self._by_size = self._by_size or self._group_by_size(cluster)
            factor, buckets = self.limits.qos_value("usage_factor", 1) / 60, []
            for amounts, nodes, jobs in self._by_size:
                remaining_s = unbilled_s = 0
                for job in jobs:
                    remaining_s += max(0, job.expected_end_s(now_s) - now_s)
                    unbilled_s += usage.unbilled_s(cluster, job, now_s)
                buckets.append(UsageBucket(amounts, len(jobs), nodes, remaining_s * factor, unbilled_s * factor))
            self._buckets = times, buckets
        return self._buckets[1]

    def _group_by_size(self, cluster: Cluster) -> list[tuple[Amounts, int, list[Job]]]:
        """Return (TRES per job, node mask, jobs) for each job size."""
        by_size = defaultdict(list)
        for job in map(self.jobs.__getitem__, sorted(self.jobs)):
            assert job.allocation is not None
            by_size[job.spec.licenses, job.spec.buffer_bytes, *map(_HELD, job.allocation.shares)].append(job)
        return [(_amounts_of(cluster, jobs[0]), _nodes_of(jobs), jobs) for jobs in by_size.values()]


class GroupUsage:
    """The usage of the running jobs of one association or QOS scope."""

    def __init__(self, members: Map[LimitKey, RunningUsage], held: Amounts) -> None:
        """Store the group's jobs by limit key, and the sums of held TRES that are already known."""
        self._members, self._held = members, held

    def held(self, cluster: Cluster, tres_id: int) -> int:
        """Return the total amount of a TRES that the jobs hold."""
        if tres_id not in self._held:
            jobs = (job for member in self._members.values() for job in member.jobs.values())
            self._held[tres_id] = sum([_amount_of(cluster, job, tres_id) for job in jobs])
        return self._held[tres_id]

    @cached_property
    def nodes(self) -> int:
        """The mask of the jobs' nodes."""
        nodes = 0
        for member in self._members.values():
            nodes |= member.nodes
        return nodes

    def buckets(self, cluster: Cluster, now_s: int) -> list[UsageBucket]:
        """Return the jobs' usage by limit key and size, in an order that makes sums of minutes reproducible."""
        members = sorted(self._members.values(), key=attrgetter("first_id"))
        return [bucket for member in members for bucket in member.buckets(cluster, now_s)]

    def updated(self, cluster: Cluster, key: LimitKey, member: RunningUsage, job: Job, sign: int) -> GroupUsage | None:
        """Return the group after `job` joined (`sign` 1) or left (-1) `member`, or None if it is now empty."""
        members = self._members.set(key, member) if member.jobs else self._members.delete(key)
        held = {tres_id: total + sign * _amount_of(cluster, job, tres_id) for tres_id, total in self._held.items()}
        return GroupUsage(members, held) if members else None


class UsageTable(NamedTuple):
    """The usage of all running jobs, by limit key and by the groups that count them."""

    definitions: tuple[object, ...]
    by_key: Map[LimitKey, RunningUsage]
    by_group: Map[UsageGroup, GroupUsage]

    def of_group(self, group: UsageGroup) -> GroupUsage:
        """Return the usage of an association or QOS scope, which may have no running jobs."""
        return self.by_group.get(group) or GroupUsage(Map(), {})


def usage_table_of(cluster: Cluster, active_jobs: ActiveJobIndex) -> UsageTable:
    """Return the usage of an index's jobs, in time proportional to the changes since the last call for that index."""
    table: UsageTable | None = active_jobs.usage_table
    if table is None or not all(map(is_, table.definitions, _definitions(cluster))):
        table = _build_table(cluster, active_jobs.jobs.values())
    else:
        for job_id, before in active_jobs.replaced.items():
            for job, sign in (before, -1), (active_jobs.jobs.get(job_id), 1):
                if job is not None and _is_counted(job):
                    table = _updated_table(cluster, table, job, sign)
    active_jobs.usage_table, active_jobs.replaced = table, {}
    return table


def _definitions(cluster: Cluster) -> tuple[object, ...]:
    """Return the tables that determine a job's groups and TRES amounts."""
    return *_TABLES(cluster), cluster.priority_state.totals if cluster.settings.fair_sharing else None


def _build_table(cluster: Cluster, jobs: Iterable[Job]) -> UsageTable:
    """Group all jobs by limit key, and the limit keys by association and QOS scope."""
    jobs_by_key: dict[LimitKey, dict[int, Job]] = defaultdict(dict)
    for job in filter(_is_counted, jobs):
        jobs_by_key[limit_key_of(job.spec, job.partition)][job.id] = job
    by_key: dict[LimitKey, RunningUsage] = {}
    members: dict[UsageGroup, dict[LimitKey, RunningUsage]] = defaultdict(dict)
    for key, jobs_by_id in jobs_by_key.items():
        member = by_key[key] = RunningUsage(effective_limits_of(cluster, key, key.partition), Map(jobs_by_id))
        for group in member.limits.groups:
            members[group][key] = member
    by_group = {group: GroupUsage(Map(items), {}) for group, items in members.items()}
    return UsageTable(_definitions(cluster), Map(by_key), Map(by_group))


def _updated_table(cluster: Cluster, table: UsageTable, job: Job, sign: int) -> UsageTable:
    """Return the table with a job added (`sign` 1) or removed (-1)."""
    key, by_group = limit_key_of(job.spec, job.partition), table.by_group
    before = table.by_key.get(key) or RunningUsage(effective_limits_of(cluster, key, key.partition), Map())
    member = RunningUsage(before.limits, before.jobs.set(job.id, job) if sign > 0 else before.jobs.delete(job.id))
    for group in member.limits.groups:
        updated = table.of_group(group).updated(cluster, key, member, job, sign)
        by_group = by_group.delete(group) if updated is None else by_group.set(group, updated)
    by_key = table.by_key.set(key, member) if member.jobs else table.by_key.delete(key)
    return UsageTable(table.definitions, by_key, by_group)


def _is_counted(job: Job) -> bool:
    """Return whether an active job still counts against limits."""
    return job.allocation is not None and not job.is_completing


def _amount_of(cluster: Cluster, job: Job, tres_id: int) -> int:
    """Return the amount of one TRES that a running job holds."""
    if tres_id == WALL:
        return 1
    if tres_id in (CPU, MEMORY) and job.allocation is not None:
        return sum([share.held.cpus if tres_id == CPU else share.held.memory_mib for share in job.allocation.shares])
    return _amounts_of(cluster, job).get(tres_id, 0)


def _amounts_of(cluster: Cluster, job: Job) -> Amounts:
    """Return all TRES that a running job holds."""
    assert job.allocation is not None
    return tres.with_gpu_parts(cluster, tres.allocated_tres(cluster, job.spec, job.partition, job.allocation))


def _nodes_of(jobs: Iterable[Job]) -> int:
    """Return the mask of the nodes of running jobs."""
    nodes = 0
    for job in jobs:
        nodes |= job.allocation.node_mask if job.allocation else 0
    return nodes
