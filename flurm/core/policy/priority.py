"""Job priorities: descending by submission (priority/basic), or a weighted sum of factors (multifactor).

Each factor is between 0 and 1 and depends only on the job and the last periodic calculation (`PriorityState`). sprio
therefore shows exactly the values that order the queue.
"""

from collections.abc import Iterable
from typing import NamedTuple

from flurm.core.commands import RecalculatePriorities
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs.defaults import time_limit_of
from flurm.core.outcome import Outcome
from flurm.core.policy import tres
from flurm.core.policy.effective_limits import effective_limits_of, total_tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, NODE, Association, Qos
from flurm.core.records.scheduling import PriorityState, PriorityWeights, limit_key_of
from flurm.core.records.tables import put_changed_jobs


class PriorityFactors(NamedTuple):
    """A job's priority factors, each multiplied by its weight. `tres` is keyed by TRES name."""

    age: float
    association: float
    fair_share: float
    size: float
    partition: float
    qos: float
    tres: dict[str, float]


def clamp_priority(priority: int) -> int:
    """Clamp a priority so that it is neither 0 (held) nor the value that means unset."""
    return max(1, min(priority, UNLIMITED - 2))


def priority_in(job: Job, partition_name: str, qos: str | None) -> int:
    """Return a job's priority in one of its partitions and QOS. It is 0 if the job is held."""
    if job.priorities and job.priority and not job.has_fixed_priority:
        for offset in job.priorities:
            if offset.partition == partition_name and offset.qos == qos:
                return max(1, job.priority - offset.below)
    return job.priority


def next_basic_priority(cluster: Cluster, nice: int) -> tuple[Cluster, int]:
    """Return the updated cluster and the next priority under priority/basic."""
    return cluster.with_(next_priority=max(2, cluster.next_priority - 1)), clamp_priority(cluster.next_priority - nice)


def with_normalization(cluster: Cluster, ranking: PriorityState) -> PriorityState:
    """Return the priority state with the cluster's current maximum priorities and TRES totals."""
    cluster_name, partitions = ascii_lower(cluster.settings.cluster_name), sorted(cluster.partitions.items())
    highest = (
        _highest_priority(row for row in cluster.registry.associations.values() if row.cluster == cluster_name),
        max((row.priority_job_factor for _, row in partitions), default=0),
        _highest_priority(cluster.registry.qos.values()),
    )
    totals = {name: total_tres(cluster, row) for name, row in (("", None), *partitions)}
    for name, row in partitions if cluster.settings.memory_is_consumed else ():
        sizes = (node.job_memory_mib for node in cluster.nodes_in(row.node_mask))
        totals[name][tres.MIN_NODE_MEMORY] = min(sizes, default=0)
    return ranking.with_(highest=highest, totals=totals)


def _highest_priority(rows: Iterable[Association | Qos]) -> int:
    """Return the highest Priority among the associations or QOS that are not deleted, or 0."""
    priorities = (row.limits.get("priority") for row in rows if not row.deleted)
    return max((value for value in priorities if isinstance(value, int)), default=0)


def factors_of(cluster: Cluster, job: Job, partition: Partition) -> PriorityFactors:
    """Return the weighted priority factors of a job in one of its partitions."""
    settings, ranking = cluster.scheduling.priorities, cluster.priority_state
    weights, limits = settings.weights or PriorityWeights(), effective_limits_of(cluster, job.spec, partition.name)
    spec, totals = job.spec, ranking.totals.get(partition.name, {})
    if spec.memory_per_node_mib == 0:
        spec = spec.with_(memory_per_node_mib=totals.get(tres.MIN_NODE_MEMORY, 0))
    requested = tres.requested_tres(cluster, spec, partition.name)

    def normalize(factor: str, value: float, maximum: float) -> float:
        """Scale a value to the range 0 to 1, unless a NO_NORMAL flag disables that for this factor."""
        is_raw = f"no_normal_{factor}" in settings.flags or "no_normal_all" in settings.flags
        return value if is_raw else value / max(value, maximum, 1)

    since_s = queued_since_s(cluster, job) if "accrue_always" in settings.flags else max(job.eligible_s, job.accrue_s)
    return PriorityFactors(
        weights.age * min(1, max(0, ranking.calculated_s - since_s) / max(1, settings.max_age_s)),
        weights.association * normalize("assoc", limits.association_value("priority"), ranking.highest[0]),
        weights.fair_share * (ranking.fair_shares.get(limits.lineage[0].id, 0) if limits.lineage else 0),
        weights.size * _size_factor(cluster, requested, time_limit_of(job, partition)),
        weights.partition * normalize("part", partition.priority_job_factor, ranking.highest[1]),
        weights.qos * normalize("qos", limits.qos_value("priority"), ranking.highest[2]),
        {
            name: weight * normalize("tres", requested.get(row.id, 0), totals.get(row.id, 0))
            for name, weight in tres.parse_weights(weights.tres or "").items()
            if (row := cluster.registry.tres.get(name)) is not None
        },
    )


@versioned
def queued_since_s(cluster: Cluster, job: Job) -> int:
    """Return the time from which a job ages under ACCRUE_ALWAYS: its submission or latest requeue."""
    return job.resubmitted_s


def _size_factor(cluster: Cluster, requested: tres.Amounts, minutes: int) -> float:
    """Return the job size factor, from 0 to 1."""
    settings, totals = cluster.scheduling.priorities, cluster.priority_state.totals.get("", {})
    nodes, cpus = (min(1, requested[tres_id] / (totals.get(tres_id) or 1)) for tres_id in (NODE, CPU))
    size = max(nodes, cpus) / max(1, minutes) if "small_relative_to_time" in settings.flags else (nodes + cpus) / 2
    return 1 - size if settings.favors_small else size


def with_multifactor_priority(cluster: Cluster, job: Job) -> Job:
    """Return the job with its priority recomputed, unless it is held or its priority was set explicitly."""
    settings = cluster.scheduling.priorities
    if (
        settings.weights is None
        or not job.priority
        or job.has_fixed_priority
        or job.partition not in cluster.partitions
    ):
        return job
    if job.state is not JobState.PENDING and "calculate_running" not in settings.flags:
        return job
    partitions = filter(None, map(cluster.partitions.get, {job.partition, *job.possible_partitions}))
    # Use the minimum, or one partition's high priority would carry over to all the others.
    total = min(_sum_factors(factors_of(cluster, job, partition)) for partition in partitions)
    return job.with_(priority=clamp_priority(total + job.spec.site_factor - job.spec.nice))


def _sum_factors(factors: PriorityFactors) -> int:
    """Add up a job's weighted priority factors, including TRES, and truncate to an integer."""
    total = 0.0
    for factor in (*factors[:-1], *factors.tres.values()):
        total += factor  # The rounding of sum() differs between Python versions.
    return int(total)


def accrual_key(job: Job) -> str:
    """Return a job's user, account, QOS and partitions as one string, for age accrual limits.

    It is the key of `PriorityState.first_not_accruing`.
    """
    return "\t".join(map(str, limit_key_of(job.spec, ",".join(job.possible_partitions))))


def update_priorities(cluster: Cluster, command: RecalculatePriorities) -> Outcome:
    """Recompute the priorities of a batch of jobs from the last periodic calculation."""
    ranking, changed = cluster.priority_state, []
    only_rises = "incr_only" in cluster.scheduling.priorities.flags
    for job in filter(None, map(cluster.jobs.get, command.ids)):
        is_not_accruing = job.dependencies or (
            ranking.first_not_accruing and job.id >= ranking.first_not_accruing.get(accrual_key(job), UNLIMITED)
        )
        updated = with_multifactor_priority(
            cluster, job.with_(accrue_s=ranking.calculated_s) if is_not_accruing else job
        )
        updated = updated.with_(priority=max(updated.priority, job.priority)) if only_rises else updated
        if is_not_accruing or updated.priority != job.priority:
            changed.append(updated)
    cluster = cluster.with_(
        priority_state=ranking.with_(calculated_through=None if command.is_last else max(command.ids, default=0))
    )
    if not changed:
        return Outcome(cluster)
    return Outcome(put_changed_jobs(cluster, changed).with_(jobs_changed_s=command.now_s), effects=(ScheduleSoon(),))


def convert_to_basic_priorities(cluster: Cluster) -> Cluster:
    """Reassign job priorities on a switch from priority/multifactor to priority/basic.

    The jobs keep their order and stay ahead of future ones.
    """
    jobs = [job for job in cluster.jobs.values() if job.priority and not job.has_fixed_priority]
    changed = []
    for job in sorted(jobs, key=lambda job: (-job.priority, job.id)):
        cluster, priority = next_basic_priority(cluster, 0)
        changed.append(job.with_(priority=priority))
    return put_changed_jobs(cluster, changed)
