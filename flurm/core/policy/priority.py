"""Job priorities: descending by submission (priority/basic), or a weighted sum of factors (multifactor).

Each factor is between 0 and 1 and depends only on the job and the last periodic calculation (`PriorityState`). sprio
therefore shows exactly the values that order the queue.
"""

from collections.abc import Iterable
from functools import lru_cache
from itertools import product, starmap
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
from flurm.core.records.jobs import Job, JobSpec, PriorityOffset
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, NODE, Association, Qos
from flurm.core.records.scheduling import PriorityState, PriorityWeights
from flurm.core.records.tables import put_changed_jobs

MAX_PRIORITY = UNLIMITED - 2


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
    return 1 if priority < 1 else MAX_PRIORITY if priority > MAX_PRIORITY else priority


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


def factors_of(cluster: Cluster, job: Job, partition: Partition, qos: str | None = None) -> PriorityFactors:
    """Return the weighted priority factors of a job in one of its partitions and QOS (by default `spec.qos`)."""
    settings, ranking = cluster.scheduling.priorities, cluster.priority_state
    weights, flags, highest = settings.weights or PriorityWeights(), settings.flags, ranking.highest
    spec = job.spec if qos is None or qos == job.spec.qos else job.spec.with_(qos=qos)
    limits = effective_limits_of(cluster, spec, partition.name)
    since_s = queued_since_s(cluster, job) if "accrue_always" in flags else max(job.eligible_s, job.accrue_s)
    age_s, max_age_s = ranking.calculated_s - since_s, settings.max_age_s
    new_user_share = int(cluster.settings.fair_sharing)  # A user who has just been added has no usage.
    # This runs for every pending job, so factors without a weight are not computed.
    return PriorityFactors(
        weights.age * (0.0 if age_s <= 0 else 1 if age_s >= max_age_s else age_s / max_age_s),
        weights.association
        and weights.association * _normalize(flags, "assoc", limits.association_value("priority"), highest[0]),
        weights.fair_share * (ranking.fair_shares.get(limits.lineage[0].id, new_user_share) if limits.lineage else 0),
        weights.size and weights.size * _size_factor(cluster, job, partition),
        weights.partition and weights.partition * _normalize(flags, "part", partition.priority_job_factor, highest[1]),
        weights.qos and weights.qos * _normalize(flags, "qos", limits.qos_value("priority"), highest[2]),
        _tres_factors(cluster, spec, partition.name, weights.tres) if weights.tres else {},
    )


def _normalize(flags: tuple[str, ...], factor: str, value: float, maximum: float) -> float:
    """Scale a value to the range 0 to 1, unless a NO_NORMAL flag disables that for this factor."""
    is_raw = flags and (f"no_normal_{factor}" in flags or "no_normal_all" in flags)
    return value if is_raw else value / max(value, maximum, 1)


def _tres_factors(cluster: Cluster, spec: JobSpec, partition_name: str, weights: str) -> dict[str, float]:
    """Return the weighted factor of each TRES in PriorityWeightTRES."""
    flags, totals = cluster.scheduling.priorities.flags, cluster.priority_state.totals.get(partition_name, {})
    if spec.memory_per_node_mib == 0:
        spec = spec.with_(memory_per_node_mib=totals.get(tres.MIN_NODE_MEMORY, 0))
    requested, rows = tres.requested_tres(cluster, spec, partition_name), cluster.registry.tres
    return {
        name: weight * _normalize(flags, "tres", requested.get(row.id, 0), totals.get(row.id, 0))
        for name, weight in tres.parse_weights(weights).items()
        if (row := rows.get(name)) is not None
    }


@versioned
def queued_since_s(cluster: Cluster, job: Job) -> int:
    """Return the time from which a job ages under ACCRUE_ALWAYS: its submission or latest requeue.

    A job that has been retried keeps its age.
    """
    return job.submit_s if job.retries_used else job.resubmitted_s


def _size_factor(cluster: Cluster, job: Job, partition: Partition) -> float:
    """Return the job size factor, from 0 to 1."""
    settings, totals = cluster.scheduling.priorities, cluster.priority_state.totals.get("", {})
    nodes = min(1, job.spec.min_nodes / (totals.get(NODE) or 1))
    cpus = min(1, tres.requested_cpus_with_gres(job.spec) / (totals.get(CPU) or 1))
    if "small_relative_to_time" in settings.flags:
        size = max(nodes, cpus) / max(1, time_limit_of(job, partition))
    else:
        size = (nodes + cpus) / 2
    return 1 - size if settings.favors_small else size


def send_to_back(cluster: Cluster, job: Job) -> tuple[Cluster, Job]:
    """Give a requeued job the basic priority and the age of a new one, unless it is held or has a fixed priority."""
    if not job.priority or job.has_fixed_priority:
        return cluster, job
    if cluster.scheduling.priorities.weights is not None:
        return cluster, job.with_(accrue_s=job.queued_s)
    cluster, value = next_basic_priority(cluster, job.spec.nice)
    return cluster, job.with_(priority=value)


def with_multifactor_priority(cluster: Cluster, job: Job) -> Job:
    """Return the job with its priority recomputed, unless it is held or its priority was set explicitly."""
    settings, spec = cluster.scheduling.priorities, job.spec
    if settings.weights is None or not job.priority or job.has_fixed_priority:
        return job.with_(priorities=()) if job.priorities else job
    partition = cluster.partitions.get(job.partition)
    if partition is None or (job.state is not JobState.PENDING and "calculate_running" not in settings.flags):
        return job
    if spec.qos_choices or job.priorities or spec.partitions != (job.partition,):
        return rank_alternatives(cluster, job)
    priority = clamp_priority(unclamped_priority(cluster, job, partition))
    return job if priority == job.priority else job.with_(priority=priority)


@versioned
def rank_alternatives(cluster: Cluster, job: Job) -> Job:
    """Return the job with a multifactor priority for each combination of its partitions and QOS."""
    values = {
        (partition.name, qos): unclamped_priority(cluster, job, partition, qos)
        for partition in filter(None, map(cluster.partitions.get, job.possible_partitions))
        for qos in job.possible_qos
    }
    return _with_priorities(job, values) if values else job


@versioned
def rank_requeued(cluster: Cluster, job: Job) -> Job:
    """Rank a requeued job again if it has alternatives, which must not inherit the priority of its last run."""
    return with_multifactor_priority(cluster, job) if job.spec.qos_choices or len(job.spec.partitions) > 1 else job


def _with_priorities(job: Job, values: dict[tuple[str, str | None], int]) -> Job:
    """Return the job with these priorities by partition and QOS."""
    highest = min(max(values.values()), MAX_PRIORITY)
    # Values below 1 keep their distance, because `scontrol top` may raise them again.
    offsets = tuple([(*key, min(highest - value, MAX_PRIORITY)) for key, value in values.items() if value < highest])
    return job.with_(priority=clamp_priority(highest), priorities=_shared_offsets(offsets) if offsets else ())


@lru_cache(1024)
def _shared_offsets(offsets: tuple[tuple[str, str | None, int], ...]) -> tuple[PriorityOffset, ...]:
    """Convert offsets to records that all jobs with the same offsets share."""
    return tuple(starmap(PriorityOffset, offsets))


def _without_decrease(before: Job, job: Job) -> Job:
    """Return the job with no priority below its previous value (PriorityFlags=INCR_ONLY)."""
    if not job.priority or not (before.priorities or job.priorities):
        return job.with_(priority=max(job.priority, before.priority))
    keys = product(job.possible_partitions, job.possible_qos)
    return _with_priorities(job, {key: max(priority_in(job, *key), priority_in(before, *key)) for key in keys})


def unclamped_priority(cluster: Cluster, job: Job, partition: Partition, qos: str | None = None) -> int:
    """Return the truncated sum of a job's weighted factors, plus its site factor and minus its nice value."""
    age, association, fair_share, size, by_partition, by_qos, by_tres = factors_of(cluster, job, partition, qos)
    total = 0.0 + age + association + fair_share + size + by_partition + by_qos
    for factor in by_tres.values():
        total += factor  # The rounding of sum() differs between Python versions.
    return int(total) + job.spec.site_factor - job.spec.nice


def accrual_key(job: Job) -> str:
    """Return a job's user, account, QOS and partitions as one string, for age accrual limits.

    It is the key of `PriorityState.first_not_accruing`.
    """
    spec, partitions = job.spec, ",".join(job.possible_partitions)
    return f"{spec.user_id}\t{spec.user_name}\t{spec.account}\t{spec.requested_qos}\t{partitions}"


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
        updated = _without_decrease(job, updated) if only_rises else updated
        if is_not_accruing or updated.priority != job.priority or updated.priorities != job.priorities:
            changed.append(updated)
    cluster = cluster.with_(
        priority_state=ranking.with_(calculated_through=None if command.is_last else max(command.ids, default=0))
    )
    if not changed:
        return Outcome(cluster)
    jobs = cluster.jobs.update({job.id: job for job in changed})  # No index depends on priorities or age.
    return Outcome(cluster.with_(jobs=jobs, jobs_changed_s=command.now_s), effects=(ScheduleSoon(),))


def convert_to_basic_priorities(cluster: Cluster) -> Cluster:
    """Reassign job priorities on a switch from priority/multifactor to priority/basic.

    The jobs keep their order and stay ahead of future ones.
    """
    jobs = [job for job in cluster.jobs.values() if job.priority and not job.has_fixed_priority]
    changed = []
    for job in sorted(jobs, key=lambda job: (-job.priority, job.id)):
        cluster, priority = next_basic_priority(cluster, 0)
        changed.append(job.with_(priority=priority, priorities=()))
    return put_changed_jobs(cluster, changed)
