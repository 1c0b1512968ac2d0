"""A job's priority: one less than the last job's, or, where factors have weights, their weighted sum.

Each factor lies between 0 and 1, and follows from the job and the last reckoning (`Ranking`) alone: so sprio shows the
very numbers that the queue is ordered by.
"""

from collections.abc import Iterable
from typing import NamedTuple

from flurm.core.commands import Rank
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs.defaults import time_limit_of
from flurm.core.outcome import Outcome
from flurm.core.policy import tres
from flurm.core.policy.terms import terms_of, totals_of
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, NODE, Association, Qos
from flurm.core.records.scheduling import Ranking, Weights, payer_of
from flurm.core.records.tables import put_changed


class Factors(NamedTuple):
    """Each times its weight; `tres` by name."""

    age: float
    association: float
    fair_share: float
    size: float
    partition: float
    qos: float
    tres: dict[str, float]


def within_bounds(priority: int) -> int:
    """A priority that is neither a hold nor the value that stands for none, however nice somebody is."""
    return max(1, min(priority, UNLIMITED - 2))


def next_in_line(cluster: Cluster, nice: int) -> tuple[Cluster, int]:
    """The priority of priority/basic."""
    return cluster.with_(next_priority=max(2, cluster.next_priority - 1)), within_bounds(cluster.next_priority - nice)


def measured(cluster: Cluster, ranking: Ranking) -> Ranking:
    """The ranking with the wholes that factors are parts of, as the cluster has them now."""
    here, partitions = lowered(cluster.settings.cluster_name), sorted(cluster.partitions.items())
    highest = (
        _highest(each for each in cluster.registry.associations.values() if each.cluster == here),
        max((each.priority_job_factor for _, each in partitions), default=0),
        _highest(cluster.registry.qos.values()),
    )
    totals = {name: totals_of(cluster, each) for name, each in (("", None), *partitions)}
    for name, each in partitions if cluster.settings.memory_is_consumed else ():
        sizes = (node.job_memory_mib for node in cluster.nodes_in(each.node_mask))
        totals[name][tres.LEAST_MEMORY] = min(sizes, default=0)
    return ranking.with_(highest=highest, totals=totals)


def _highest(rows: Iterable[Association | Qos]) -> int:
    given = (row.limits.get("priority") for row in rows if not row.deleted)
    return max((each for each in given if isinstance(each, int)), default=0)


def factors_of(cluster: Cluster, job: Job, partition: Partition) -> Factors:
    """Of a job in one of its partitions."""
    rules, ranking = cluster.scheduling.priorities, cluster.ranking
    weights, terms = rules.weights or Weights(), terms_of(cluster, job.spec, partition.name)
    spec, totals = job.spec, ranking.totals.get(partition.name, {})
    if spec.memory_per_node_mib == 0:
        spec = spec.with_(memory_per_node_mib=totals.get(tres.LEAST_MEMORY, 0))
    asked = tres.asked_for(cluster, spec, partition.name)

    def part(word: str, own: float, whole: float) -> float:
        is_raw = f"no_normal_{word}" in rules.flags or "no_normal_all" in rules.flags
        return own if is_raw else own / max(own, whole, 1)

    submit_s = job.resubmitted_s if cluster.machine_version >= 2 else job.submit_s
    since_s = submit_s if "accrue_always" in rules.flags else max(job.eligible_s, job.ageless_s)
    return Factors(
        weights.age * min(1, max(0, ranking.reckoned_s - since_s) / max(1, rules.max_age_s)),
        weights.association * part("assoc", terms.of_association("priority"), ranking.highest[0]),
        weights.fair_share * (ranking.fair_shares.get(terms.lineage[0].id, 0) if terms.lineage else 0),
        weights.size * _size(cluster, asked, time_limit_of(job, partition)),
        weights.partition * part("part", partition.priority_job_factor, ranking.highest[1]),
        weights.qos * part("qos", terms.of_qos("priority"), ranking.highest[2]),
        {
            name: weight * part("tres", asked.get(known.id, 0), totals.get(known.id, 0))
            for name, weight in tres.weights_in(weights.tres or "").items()
            if (known := cluster.registry.tres.get(name)) is not None
        },
    )


def _size(cluster: Cluster, asked: tres.Amounts, minutes: int) -> float:
    rules, totals = cluster.scheduling.priorities, cluster.ranking.totals.get("", {})
    nodes, cpus = (min(1, asked[each] / (totals.get(each) or 1)) for each in (NODE, CPU))
    size = max(nodes, cpus) / max(1, minutes) if "small_relative_to_time" in rules.flags else (nodes + cpus) / 2
    return 1 - size if rules.favors_small else size


def weighed(cluster: Cluster, job: Job) -> Job:
    """The job with the priority that its factors give, unless it is held or somebody has set it."""
    rules = cluster.scheduling.priorities
    if rules.weights is None or not job.priority or job.has_fixed_priority or job.partition not in cluster.partitions:
        return job
    if job.state is not JobState.PENDING and "calculate_running" not in rules.flags:
        return job
    partitions = filter(None, map(cluster.partitions.get, {job.partition, *job.possible_partitions}))
    total = min(_total(factors_of(cluster, job, each)) for each in partitions)  # else one would lend its own to all
    return job.with_(priority=within_bounds(total + job.spec.site_factor - job.spec.nice))


def _total(factors: Factors) -> int:
    total = 0.0
    for each in (*factors[:-1], *factors.tres.values()):
        total += each  # sum() rounds otherwise from one Python to the next
    return int(total)


def ageless_key(job: Job) -> str:
    """Its payer, as `Ranking.ageless` has him."""
    return "\t".join(map(str, payer_of(job.spec, ",".join(job.possible_partitions))))


def rank(cluster: Cluster, command: Rank) -> Outcome:
    """Give some jobs the priorities of the last reckoning."""
    ranking, changed = cluster.ranking, []
    only_rises = "incr_only" in cluster.scheduling.priorities.flags
    for job in filter(None, map(cluster.jobs.get, command.ids)):
        is_ageless = job.dependencies or (
            ranking.ageless and job.id >= ranking.ageless.get(ageless_key(job), UNLIMITED)
        )
        new = weighed(cluster, job.with_(ageless_s=ranking.reckoned_s) if is_ageless else job)
        new = new.with_(priority=max(new.priority, job.priority)) if only_rises else new
        if is_ageless or new.priority != job.priority:
            changed.append(new)
    cluster = cluster.with_(ranking=ranking.with_(ranked_to=None if command.is_last else max(command.ids, default=0)))
    if not changed:
        return Outcome(cluster)
    return Outcome(put_changed(cluster, changed).with_(jobs_changed_s=command.now_s), effects=(ScheduleSoon(),))


def lined_up(cluster: Cluster) -> Cluster:
    """Where weights are given up: the jobs that wait keep their order, ahead of all to come."""
    jobs = [job for job in cluster.jobs.values() if job.priority and not job.has_fixed_priority]
    changed = []
    for job in sorted(jobs, key=lambda job: (-job.priority, job.id)):
        cluster, priority = next_in_line(cluster, 0)
        changed.append(job.with_(priority=priority))
    return put_changed(cluster, changed)
