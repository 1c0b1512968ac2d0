"""The decaying usage of associations and QOS, in TRES-seconds.

A job is charged when it stops running, and at each periodic update for the time since the previous one. The leader
supplies the decay factor. Controllers only multiply and add, in the same order, so they all get identical results.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property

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
from flurm.core.records.state_cache import StateCache

TresSeconds = dict[int, float]


def raw_usage(used: TresSeconds) -> float:
    """Return the billing-seconds that count towards fair share."""
    return used.get(BILLING, 0.0) + used.get(tres.FRACTION, 0.0)


def unbilled_s(cluster: Cluster, job: Job, now_s: int) -> int:
    """Return how long a job has run since its usage was last charged to its association and QOS."""
    since_s = max(job.start_s, job.queued_s, job.suspension.since_s, cluster.priority_state.calculated_s)
    return max(0, now_s - since_s) if job.state is JobState.RUNNING else 0


def charge_job(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Return the cluster with a job's unbilled run time charged to its association and QOS."""
    return _charge_jobs(cluster, [(job, unbilled_s(cluster, job, now_s))])


def charge_until(cluster: Cluster, job: Job, ended_s: int) -> Cluster:
    """Charge a job that ended earlier, or refund what periodic updates have charged for it since then."""
    overcharged_s = cluster.priority_state.calculated_s - max(ended_s, job.suspension.since_s)
    if overcharged_s > 0 and job.state is JobState.RUNNING:
        return refund(cluster, job, overcharged_s)
    return charge_job(cluster, job, ended_s)


def refund(cluster: Cluster, job: Job, seconds: int) -> Cluster:
    """Take back the charge for some seconds of a job's run, ignoring any decay since."""
    return _charge_jobs(cluster, [(job, -seconds)])


def _charge_jobs(cluster: Cluster, charges: Iterable[tuple[Job, int]]) -> Cluster:
    """Charge several jobs for a number of seconds each, in the given order."""
    by_association: dict[int, TresSeconds] = {}
    by_qos: dict[int, TresSeconds] = {}
    for job, seconds in charges:
        if not seconds or job.allocation is None:
            continue
        limits = effective_limits_of(cluster, job.spec, job.partition)
        amounts = charged_tres(cluster, job, job.allocation)
        seconds *= limits.qos_value("usage_factor", 1)
        if limits.lineage:
            _add_usage(by_association, cluster.usage, limits.lineage[0].id, amounts, seconds)
        for qos in limits.all_qos:
            _add_usage(by_qos, cluster.qos_usage, qos.id, amounts, seconds)
    if not (by_association or by_qos):
        return cluster
    return cluster.with_(usage=cluster.usage.update(by_association), qos_usage=cluster.qos_usage.update(by_qos))


def _add_usage(
    changed: dict[int, TresSeconds],
    table: Map[int, TresSeconds],
    row_id: int,
    amounts: Mapping[int, float],
    seconds: float,
) -> None:
    """Add TRES-seconds to a row of `changed`, which starts as a copy of that row of `table`."""
    if (used := changed.get(row_id)) is None:
        used = changed[row_id] = dict(table.get(row_id, {}))
    for key, amount in amounts.items():
        used[key] = used.get(key, 0.0) + amount * seconds
        if seconds < 0:  # The charge may have decayed or been reset before its refund.
            used[key] = max(0.0, used[key])


@versioned
def charged_tres(cluster: Cluster, job: Job, allocation: Allocation) -> Mapping[int, float]:
    """Return the TRES that a job is charged per second, including the fractional part of its billing."""
    amounts = tres.with_gpu_parts(cluster, tres.allocated_tres(cluster, job.spec, job.partition, allocation))
    fraction = tres.billing_fraction(cluster, job.spec, job.partition, allocation)
    return {**amounts, tres.FRACTION: fraction} if fraction else amounts


def charge_and_decay(cluster: Cluster, now_s: int, factor: float = 1.0) -> Cluster:
    """Charge all running jobs, then multiply association and QOS usage by the decay `factor`."""
    jobs = map(cluster.jobs.__getitem__, sorted(cluster.active))
    cluster = _charge_jobs(cluster, ((job, unbilled_s(cluster, job, now_s)) for job in jobs))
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
    cluster_name, qos_usage = ascii_lower(cluster.settings.cluster_name), cluster.qos_usage
    associations = [row for row in rows if isinstance(row, Association) and row.cluster == cluster_name]
    qos_rows = [row for row in rows if isinstance(row, Qos)]
    for removed in _removed_rows(before.associations, associations):
        if removed.id in cluster.usage:
            ancestors = (cluster.registry.association(cluster_name, item.account) for item in before.lineage(removed))
            parent = next(filter(None, ancestors), None)
            cluster = move_usage(cluster, removed.id, parent.id if parent else None)
    for qos in _removed_rows(before.qos, qos_rows):
        qos_usage = qos_usage.delete(qos.id) if qos.id in qos_usage else qos_usage
    return cluster.with_(qos_usage=qos_usage)


def move_usage(cluster: Cluster, source_id: int, target_id: int | None) -> Cluster:
    """Take all usage from one association, and add it to another one if that is given."""
    if (used := cluster.usage.get(source_id)) is None:
        return cluster
    table = cluster.usage.delete(source_id)
    if target_id is not None:
        before = table.get(target_id, {})
        table = table.set(target_id, before | {key: before.get(key, 0.0) + n for key, n in used.items()})
    return cluster.with_(usage=table)


def _removed_rows[UsageRow: (Association, Qos)](before: Map[str, UsageRow], rows: list[UsageRow]) -> list[UsageRow]:
    """Return the associations or QOS that `rows` delete or replace, unless they are only renamed."""
    live_ids = {row.id for row in rows if not row.deleted}
    return [old for row in rows if (old := before.get(row.key)) and not old.deleted and old.id not in live_ids]


def subtree_usage(cluster: Cluster) -> dict[int, TresSeconds]:
    """Return the usage of each association ID, including that of its descendants."""
    totals: dict[int, TresSeconds] = {}
    for assoc_id, ancestors in _lineages(cluster):
        own = cluster.usage[assoc_id].items()
        for ancestor in ancestors:
            used = totals.setdefault(ancestor, {})
            for key, seconds in own:
                used[key] = used.get(key, 0.0) + seconds
    return totals


def subtree_seconds(cluster: Cluster, assoc_id: int, tres_id: int) -> float:
    """Return one value of `subtree_usage` without visiting the rest of the association tree."""
    total = 0.0
    for used in filter(None, map(cluster.usage.get, _tree_of(cluster).descendants.get(assoc_id, ()))):
        total += used.get(tres_id, 0.0)
    return total


def _lineages(cluster: Cluster) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield each association ID that has usage, with the IDs from it up to the root."""
    ancestors = _tree_of(cluster).ancestors
    return ((assoc_id, ancestors[assoc_id]) for assoc_id in sorted(cluster.usage) if assoc_id in ancestors)


class _AssociationTree:
    """The ancestors and descendants of each association ID of one cluster. Both include the ID itself."""

    def __init__(self, registry: Registry, cluster_name: str) -> None:
        """List the ancestors of each association, nearest first."""
        rows = (row for row in registry.associations.values() if row.cluster == cluster_name)
        self.ancestors = {row.id: tuple([item.id for item in registry.lineage(row)]) for row in rows}

    @cached_property
    def descendants(self) -> dict[int, list[int]]:
        """The descendants of each association in ascending order."""
        descendants: dict[int, list[int]] = {}
        for assoc_id in sorted(self.ancestors):
            for ancestor in self.ancestors[assoc_id]:
                descendants.setdefault(ancestor, []).append(assoc_id)
        return descendants


_TREES = StateCache[str, _AssociationTree]("registry.associations")


def _tree_of(cluster: Cluster) -> _AssociationTree:
    """Return the cluster's association tree, which is cached until an association changes."""
    cache, name = _TREES.for_state(cluster), cluster.settings.cluster_name
    if name not in cache:
        cache[name] = _AssociationTree(cluster.registry, ascii_lower(name))
    return cache[name]
