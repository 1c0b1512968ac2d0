"""The decaying usage of associations and QOS, in TRES-seconds.

A job is charged when it stops running, and at each periodic update for the time since the previous one. The leader
supplies the decay factor. Controllers only multiply and add, in the same order, so they all get identical results.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from immutables import Map

from flurm.core.commands import DecayUsage, SetUsage
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import ScheduleSoon
from flurm.core.outcome import Outcome
from flurm.core.policy import tres
from flurm.core.policy.effective_limits import NO_DECAY, effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import BILLING, Association, Qos, Registry, Row

TresSeconds = dict[int, float]
_UsageRow = TypeVar("_UsageRow", Association, Qos)


def raw_usage(used: TresSeconds) -> float:
    """Return the billing-seconds that count towards fair share."""
    return used.get(BILLING, 0.0) + used.get(tres.FRACTION, 0.0)


def unbilled_s(cluster: Cluster, job: Job, now_s: int) -> int:
    """Return how long a job has run since its usage was last charged to its association and QOS."""
    since_s = max(job.start_s, job.queued_s, job.suspension.since_s, cluster.priority_state.calculated_s)
    return max(0, now_s - since_s) if job.state is JobState.RUNNING else 0


def charge_job(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Return the cluster with a job's unbilled run time charged to its association and QOS."""
    seconds = unbilled_s(cluster, job, now_s)
    if not seconds or job.allocation is None:
        return cluster
    limits = effective_limits_of(cluster, job.spec, job.partition)
    amounts = charged_tres(cluster, job, job.allocation)
    seconds *= limits.qos_value("usage_factor", 1)

    def add_usage(table: Map[int, TresSeconds], ids: Iterable[int]) -> Map[int, TresSeconds]:
        """Return the usage table with the job's TRES-seconds added to each of these IDs."""
        for row_id in ids:
            used = table.get(row_id, {})
            table = table.set(row_id, used | {key: used.get(key, 0.0) + n * seconds for key, n in amounts.items()})
        return table

    return cluster.with_(
        usage=add_usage(cluster.usage, (item.id for item in limits.lineage[:1])),
        qos_usage=add_usage(cluster.qos_usage, (item.id for item in limits.all_qos)),
    )


@versioned
def charged_tres(cluster: Cluster, job: Job, allocation: Allocation) -> Mapping[int, float]:
    """Return the TRES that a job is charged per second, including the fractional part of its billing."""
    amounts = tres.allocated_tres(cluster, job.spec, job.partition, allocation)
    fraction = tres.billing_fraction(cluster, job.spec, job.partition, allocation)
    return {**amounts, tres.FRACTION: fraction} if fraction else amounts


def charge_and_decay(cluster: Cluster, now_s: int, factor: float = 1.0) -> Cluster:
    """Charge all running jobs, then multiply association and QOS usage by the decay `factor`."""
    for job_id in sorted(cluster.active):
        cluster = charge_job(cluster, cluster.jobs[job_id], now_s)
    no_decay_ids = {item.id for item in cluster.registry.qos.values() if item.flags & NO_DECAY}

    def decay(table: Map[int, TresSeconds], exempt: set[int]) -> Map[int, TresSeconds]:
        """Return the usage table scaled by the decay factor, except for the exempt IDs."""
        return table.update(
            {i: {k: v * factor for k, v in used.items()} for i, used in table.items() if i not in exempt}
        )

    return cluster.with_(usage=decay(cluster.usage, set()), qos_usage=decay(cluster.qos_usage, no_decay_ids))


def apply_decay(cluster: Cluster, command: DecayUsage) -> Outcome:
    """Charge and decay usage and store the new priority state, unless the command is stale."""
    if command.since_s != cluster.priority_state.calculated_s:
        return Outcome(cluster)
    updated = charge_and_decay(cluster, command.now_s, command.decay_factor).with_(priority_state=command.ranking)
    return Outcome(updated, effects=(ScheduleSoon(),))


def set_usage(cluster: Cluster, command: SetUsage) -> Outcome:
    """Reset the usage of associations and their descendants, and set that of QOS (sacctmgr RawUsage=)."""
    updated, target_ids = charge_and_decay(cluster, command.now_s), set(command.associations)
    reset_ids = {assoc_id for assoc_id, ancestors in _lineages(updated) if not target_ids.isdisjoint(ancestors)}
    updated = updated.with_(
        usage=Map({assoc_id: used for assoc_id, used in updated.usage.items() if assoc_id not in reset_ids}),
        qos_usage=updated.qos_usage.update({item: {BILLING: seconds} for item, seconds in command.qos.items()}),
        priority_state=updated.priority_state.with_(calculated_s=command.now_s, basis=""),
    )
    return Outcome(updated, effects=(ScheduleSoon(),))


def drop_removed_usage(cluster: Cluster, before: Registry, rows: Sequence[Row]) -> Cluster:
    """Return the cluster without the usage of associations and QOS that these rows remove.

    They start from zero if they are added again. An association's usage moves to its nearest remaining account.
    """
    cluster_name, table, qos_usage = ascii_lower(cluster.settings.cluster_name), cluster.usage, cluster.qos_usage
    associations = [row for row in rows if isinstance(row, Association) and row.cluster == cluster_name]
    qos_rows = [row for row in rows if isinstance(row, Qos)]
    for removed in _removed_rows(before.associations, associations):
        if (used := table.get(removed.id)) is not None:
            ancestors = (cluster.registry.association(cluster_name, item.account) for item in before.lineage(removed))
            table = table.delete(removed.id)
            if parent := next(filter(None, ancestors), None):
                parent_used = table.get(parent.id, {})
                table = table.set(
                    parent.id, parent_used | {key: parent_used.get(key, 0.0) + n for key, n in used.items()}
                )
    for qos in _removed_rows(before.qos, qos_rows):
        qos_usage = qos_usage.delete(qos.id) if qos.id in qos_usage else qos_usage
    return cluster.with_(usage=table, qos_usage=qos_usage)


def _removed_rows(before: Map[str, _UsageRow], rows: list[_UsageRow]) -> list[_UsageRow]:
    """Return the associations or QOS that `rows` delete or replace, unless they are only renamed."""
    live_ids = {row.id for row in rows if not row.deleted}
    return [old for row in rows if (old := before.get(row.key)) and not old.deleted and old.id not in live_ids]


def subtree_usage(cluster: Cluster) -> dict[int, TresSeconds]:
    """Return the usage of each association ID, including that of its descendants."""
    totals: dict[int, TresSeconds] = {}
    for assoc_id, ancestors in _lineages(cluster):
        for used in (totals.setdefault(item, {}) for item in ancestors):
            for key, seconds in cluster.usage[assoc_id].items():
                used[key] = used.get(key, 0.0) + seconds
    return totals


def _lineages(cluster: Cluster) -> Iterator[tuple[int, list[int]]]:
    """Yield each association ID that has usage, with the IDs from it up to the root."""
    registry, cluster_name = cluster.registry, ascii_lower(cluster.settings.cluster_name)
    rows = {
        row.id: row for row in registry.associations.values() if row.id in cluster.usage and row.cluster == cluster_name
    }
    return ((assoc_id, [item.id for item in registry.lineage(rows[assoc_id])]) for assoc_id in sorted(rows))
