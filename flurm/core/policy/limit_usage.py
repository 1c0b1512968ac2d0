"""Enforcement of association and QOS limits against the usage of each group of jobs."""

from collections import Counter, defaultdict
from collections.abc import Container, Iterator
from functools import cached_property

import msgspec
from immutables import Map

from flurm.core.policy import tres, usage
from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.policy.assoc_qos_limits import AppliedLimit, Measure, UsageGroup
from flurm.core.policy.effective_limits import USAGE_FACTOR_SAFE, EffectiveLimits, effective_limits_of, usage_groups_in
from flurm.core.policy.running_usage import UsageBucket, UsageTable, usage_table_of
from flurm.core.policy.tres import WALL, Amounts
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.core.records.scheduling import LimitKey, SubmittedCount
from flurm.core.records.state_cache import StateCache
from flurm.core.records.state_diff import changed_limit_keys

_TIME_MEASURES = Measure.MINUTES, Measure.MINUTES_LEFT, Measure.MINUTES_SPENT
_SUBMITTED_CACHE = StateCache[None, tuple[Map[LimitKey, SubmittedCount], Map[UsageGroup, int]]](
    "registry partitions accounting"
)


class JobUsage(msgspec.Struct, frozen=True, gc=False):
    """The TRES and minutes that a job would count against limits, before or after node selection."""

    amounts: Amounts
    minutes: int
    allocation: Allocation | None = None
    max_per_node: Amounts | None = None
    """The largest amount of each GRES on any one node."""


class LimitViolation(msgspec.Struct, frozen=True, gc=False):
    """A violated limit, with the amount already used and the amount that the job would add."""

    bound: AppliedLimit
    used: float
    requested: float

    @property
    def is_permanent(self) -> bool:
        """Whether the job would exceed the limit even if its group used nothing else."""
        return self.requested > self.bound.amount

    def allowed_minutes(self, minutes: int) -> int:
        """Return how many of the requested minutes would satisfy the limit.

        Return 0 if a shorter time would not help and, as in Slurm, for MaxWall.
        """
        is_timed = (
            self.bound.limit.measure in _TIME_MEASURES and self.bound.limit.name != "max_wall_pj" and self.requested
        )
        return min(minutes - 1, int((self.bound.amount - self.used) * minutes // self.requested)) if is_timed else 0


_LimitCheck = tuple[AppliedLimit, int, int, dict[int, float], float | None]
"""(limit, TRES ID, maximum, used amounts by TRES, weight of a job minute).

The weight is 0 if time does not matter, and None if the limit needs a special check.
"""


class LimitUsage:
    """The usage that running and newly planned jobs count against limits. Sums are cached on demand."""

    def __init__(self, cluster: Cluster, now_s: int, active_jobs: ActiveJobIndex | None = None) -> None:
        """Prepare to count the usage of running jobs at `now_s` against association and QOS limits.

        `active_jobs` is a long-lived index, from which only the changes are read. Without it, the first use reads all
        running jobs.
        """
        self._cluster, self._now_s, self._active_jobs = cluster, now_s, active_jobs
        self._is_safe = "safe" in cluster.accounting.enforced
        self._sums: dict[tuple[UsageGroup, int], tuple[int, int, int, float, float]] = {}
        self._held: dict[UsageGroup, dict[int, float]] = defaultdict(dict)
        self._added: dict[UsageGroup, list[UsageBucket]] = defaultdict(list)
        self._added_nodes: dict[UsageGroup, int] = defaultdict(int)
        self._recorded_s: dict[tuple[UsageGroup, int], float] = {}
        self._counts_minutes = False
        self._checks: dict[EffectiveLimits, list[_LimitCheck]] = {}

    @cached_property
    def _running(self) -> UsageTable:
        """The usage of running jobs. Later changes of the index do not affect it."""
        return usage_table_of(self._cluster, self._active_jobs or ActiveJobIndex(self._cluster))

    def add(self, limits: EffectiveLimits, job_usage: JobUsage) -> None:
        """Count one more running job against the limits of its associations and QOS."""
        assert job_usage.allocation is not None
        bucket = UsageBucket(
            job_usage.amounts,
            1,
            job_usage.allocation.node_mask,
            job_usage.minutes * limits.qos_value("usage_factor", 1),
            0,
        )
        _ = self._running  # Read the index before the caller can add the same job to it.
        if self._counts_minutes:
            self._checks.clear()
        for group in limits.groups:
            self._added[group].append(bucket)
            self._added_nodes[group] |= bucket.nodes
            for tres_id in (held := self._held[group]):
                held[tres_id] += job_usage.amounts.get(tres_id, 0)

    def find_joint_violation(self, jobs: list[tuple[EffectiveLimits, JobUsage]]) -> LimitViolation | None:
        """Return the first limit that prevents several jobs from starting together, or None.

        The usage of all these jobs counts as requested.
        """
        trial = LimitUsage(self._cluster, self._now_s)
        trial._running = self._running
        trial._added.update({group: [*self._added[group]] for limits, _ in jobs for group in limits.groups})
        for limits, job_usage in jobs:
            if violation := trial.find_violation(limits, job_usage):
                taken = self._used_amount(violation.bound, limits) if violation.used else 0
                return LimitViolation(violation.bound, taken, violation.requested + violation.used - taken)
            trial.add(limits, job_usage)
        return None

    def _used_amount(self, bound: AppliedLimit, limits: EffectiveLimits) -> float:
        """Return the amount that already counts against a limit."""
        if bound.limit.measure is Measure.HELD and bound.tres == NODE:
            return self._nodes_of(bound.group).bit_count()
        check = self._build_check(bound, limits)
        return check[3][bound.tres] if check else 0

    def _held_in(self, group: UsageGroup, tres_id: int) -> dict[int, float]:
        """Return the TRES that the jobs of an association or QOS scope hold, including `tres_id`.

        `add` keeps the returned dictionary current.
        """
        if tres_id not in (held := self._held[group]):
            added = sum([bucket.amounts.get(tres_id, 0) for bucket in self._added[group]])
            held[tres_id] = self._running.of_group(group).held(self._cluster, tres_id) + added
        return held

    def totals(self, group: UsageGroup, tres_id: int) -> tuple[int, int, float, float]:
        """Return the use of one TRES by the running jobs of an association or QOS scope.

        The result is (amount held, node mask, remaining TRES-minutes, TRES-minutes used but not yet charged).
        """
        seen, held, nodes, remaining, unbilled = self._sums.get((group, tres_id), (0, 0, 0, 0.0, 0.0))
        buckets = self._added[group][seen:]
        if (group, tres_id) not in self._sums:
            buckets = self._running.of_group(group).buckets(self._cluster, self._now_s) + buckets
        for amounts, count, mask, left_min, unbilled_min in buckets:
            amount = amounts.get(tres_id, 0)
            held, nodes = held + amount * count, nodes | mask
            remaining, unbilled = remaining + amount * left_min, unbilled + amount * unbilled_min
        self._sums[group, tres_id] = len(self._added[group]), held, nodes, remaining, unbilled
        return held, nodes, remaining, unbilled

    def _nodes_of(self, group: UsageGroup) -> int:
        """Return the mask of the nodes that the jobs of an association or QOS scope use."""
        return self._running.of_group(group).nodes | self._added_nodes[group]

    def minutes_spent(self, bound: AppliedLimit) -> float:
        """Return the TRES-minutes used so far under a limit, including run time not yet charged."""
        kind, group_id, _ = bound.group
        if (recorded_s := self._recorded_s.get((bound.group, bound.tres))) is None:
            recorded_s = self._recorded_s[bound.group, bound.tres] = (
                self._cluster.qos_usage.get(group_id, {}).get(bound.tres, 0.0)
                if kind == "qos"
                else usage.subtree_seconds(self._cluster, group_id, bound.tres)
            )
        return recorded_s / 60 + self.totals(bound.group, bound.tres)[3]

    def find_violation(self, limits: EffectiveLimits, job_usage: JobUsage) -> LimitViolation | None:
        """Return the first limit that prevents a job from starting, or None."""
        checks, amounts, minutes = self._checks.get(limits), job_usage.amounts, job_usage.minutes
        if checks is None:
            checks = self._checks[limits] = [
                check for bound in limits.bounds if (check := self._build_check(bound, limits))
            ]
        for bound, tres_id, maximum, taken, rate in checks:
            if rate is None:
                if (
                    violation := self._check_node_count(bound, job_usage)
                    if bound.limit.measure is Measure.HELD
                    else check_job_alone(bound, job_usage)
                ):
                    return violation
            elif (requested := amounts.get(tres_id, 0) * (rate * minutes or 1)) > maximum - taken[
                tres_id
            ] and requested:
                return LimitViolation(bound, taken[tres_id], requested)
        return None

    def _build_check(self, bound: AppliedLimit, limits: EffectiveLimits) -> _LimitCheck | None:
        """Precompute the values needed to check a limit, or return None if it cannot block a start."""
        if bound.limit.measure is Measure.HELD and bound.tres != NODE:
            return bound, bound.tres, bound.amount, self._held_in(bound.group, bound.tres), 0
        if bound.limit.measure is Measure.MINUTES:
            return bound, bound.tres, bound.amount, {bound.tres: 0.0}, 1
        self._counts_minutes |= bound.limit.measure in (Measure.MINUTES_LEFT, Measure.MINUTES_SPENT)
        factor = limits.qos_value("usage_factor", 1)
        taken, rate = 0.0, factor if limits.qos.flags & USAGE_FACTOR_SAFE else min(factor, 1)
        match bound.limit.measure:
            case Measure.SIZE:
                rate = 0
            case Measure.HELD | Measure.SIZE_PER_NODE | Measure.MIN_SIZE:
                rate = None
            case Measure.MINUTES_LEFT if rate:
                taken = self.totals(bound.group, bound.tres)[2]
            case Measure.MINUTES_SPENT if rate and self._is_safe:
                taken = self.minutes_spent(bound) + self.totals(bound.group, bound.tres)[2]
            case Measure.MINUTES_SPENT if rate and self.minutes_spent(bound) >= bound.amount:
                taken = self.minutes_spent(bound)
            case _:
                return None
        return bound, bound.tres, bound.amount, {bound.tres: taken}, rate

    def _check_node_count(self, bound: AppliedLimit, job_usage: JobUsage) -> LimitViolation | None:
        """Return the violation of a group node limit, or None. Nodes that the group already uses count once."""
        nodes = self._nodes_of(bound.group)
        taken = nodes.bit_count()
        additional = (
            (job_usage.allocation.node_mask & ~nodes).bit_count()
            if job_usage.allocation
            else max(0, job_usage.amounts[NODE] - taken)
        )
        return LimitViolation(bound, taken, additional) if taken + additional > bound.amount else None


def check_job_alone(bound: AppliedLimit, job_usage: JobUsage) -> LimitViolation | None:
    """Return the violation if a job exceeds a limit even with no other job running, else None."""
    requested, measure = job_usage.amounts.get(bound.tres, 0), bound.limit.measure
    if measure is Measure.MIN_SIZE:
        return LimitViolation(bound, 0, requested) if job_usage.allocation and requested < bound.amount else None
    if measure is Measure.SIZE_PER_NODE:
        requested = _max_on_one_node(bound.tres, job_usage)
    elif measure is Measure.MINUTES or measure is Measure.MINUTES_LEFT:
        requested *= job_usage.minutes
    elif bound.tres == WALL or measure is Measure.MINUTES_SPENT:
        return None
    return LimitViolation(bound, 0, requested) if requested > bound.amount else None


def _max_on_one_node(tres_id: int, job_usage: JobUsage) -> int:
    """Return a job's largest amount of a TRES on one node, or 0 before node selection."""
    if job_usage.allocation is None:
        return 0
    if tres_id in (CPU, MEMORY):
        return max(
            share.held.cpus if tres_id == CPU else share.held.memory_mib for share in job_usage.allocation.shares
        )
    return (job_usage.max_per_node or {}).get(tres_id) or job_usage.amounts.get(tres_id, 0) // job_usage.amounts[NODE]


def unsatisfiable_limits(cluster: Cluster, spec: JobSpec, partition: str, minutes: int) -> Iterator[AppliedLimit]:
    """Yield the limits that a job violates by its request alone."""
    job_usage = JobUsage(_requested_amounts(cluster, spec, partition), minutes)
    for bound in effective_limits_of(cluster, spec, partition).bounds:
        requested, measure = job_usage.amounts.get(bound.tres, 0), bound.limit.measure
        is_too_small = measure is Measure.MIN_SIZE and requested < bound.amount
        is_too_dense = measure is Measure.SIZE_PER_NODE and spec.max_nodes and requested > bound.amount * spec.max_nodes
        is_over_budget = measure is Measure.MINUTES_SPENT and requested * minutes > bound.amount
        if is_too_small or is_too_dense or is_over_budget or check_job_alone(bound, job_usage):
            yield bound


def unsatisfiable_hetjob_limit(
    cluster: Cluster, components: list[tuple[JobSpec, dict[str, int]]]
) -> AppliedLimit | None:
    """Return the first DenyOnLimit limit that the components together exceed in some choice of partitions.

    Each component is a spec with its time limit by partition. Return None if no limit is exceeded.
    """
    sums = Counter[AppliedLimit]()
    for spec, minutes_by_partition in components:
        largest = Counter[AppliedLimit]()
        for partition, minutes in minutes_by_partition.items():
            limits, amounts = (
                effective_limits_of(cluster, spec, partition),
                _requested_amounts(cluster, spec, partition),
            )
            for bound in limits.bounds if limits.denies_on_limit else ():
                if bound.tres != WALL and (measure := bound.limit.measure) in (
                    Measure.SIZE,
                    Measure.HELD,
                    *_TIME_MEASURES,
                ):
                    largest[bound] = max(
                        largest[bound], amounts.get(bound.tres, 0) * (minutes if measure in _TIME_MEASURES else 1)
                    )
        sums.update(largest)
    return next((bound for bound, requested in sums.items() if requested > bound.amount), None)


def _requested_amounts(cluster: Cluster, spec: JobSpec, partition: str) -> Amounts:
    """Return a job's TRES, with the nodes implied by --ntasks-per-node and --mem=0 as the smallest node."""
    if spec.memory_per_node_mib == 0:
        nodes = cluster.nodes_in(cluster.partitions[partition].node_mask)
        spec = spec.with_(memory_per_node_mib=min((node.job_memory_mib for node in nodes), default=0))
    if spec.num_tasks and spec.ntasks_per_node and not spec.overcommit:
        spec = spec.with_(min_nodes=max(spec.min_nodes, -(-spec.num_tasks // spec.ntasks_per_node)))
    return tres.with_gpu_parts(cluster, tres.requested_tres(cluster, spec, partition))


def max_allowed_minutes(cluster: Cluster, spec: JobSpec, partition: str) -> int:
    """Return the longest time limit that a job of this size can request without violating a limit."""
    amounts, bounds = _requested_amounts(cluster, spec, partition), effective_limits_of(cluster, spec, partition).bounds
    timed = (bound for bound in bounds if bound.limit.measure in _TIME_MEASURES and amounts.get(bound.tres))
    return min((int(bound.amount // amounts[bound.tres]) for bound in timed), default=UNLIMITED)


def exceeded_submit_limit(
    cluster: Cluster, limits: EffectiveLimits, new_jobs: int, counted: Container[UsageGroup] = ()
) -> AppliedLimit | None:
    """Return the first submit limit that `new_jobs` more jobs would exceed, or None.

    Groups in `counted` already include these jobs and are skipped.
    """
    bounds = (
        bound for bound in limits.bounds if bound.limit.measure is Measure.SUBMITTED and bound.group not in counted
    )
    return next(
        (bound for bound in bounds if submitted_by_group(cluster).get(bound.group, 0) + new_jobs > bound.amount), None
    )


def submitted_by_group(cluster: Cluster) -> Map[UsageGroup, int]:
    """Return the number of pending and running jobs and tasks in each association and QOS scope.

    The counts are updated incrementally.
    """
    cache, current = _SUBMITTED_CACHE.for_state(cluster), cluster.submitted
    before, counts = cache.get(None) or (Map(), Map())
    for limit_key in changed_limit_keys(before, current):
        delta = (current[limit_key].count if limit_key in current else 0) - (
            before[limit_key].count if limit_key in before else 0
        )
        for group in usage_groups_in(cluster, limit_key, limit_key.partition.split(",")) if delta else ():
            count = counts.get(group, 0) + delta
            counts = counts.set(group, count) if count else counts.delete(group)
    cache[None] = current, counts
    return counts
