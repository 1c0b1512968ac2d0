"""A job's effective association, QOS and limits, resolved once for each limit key."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any

from flurm.core.policy import admin_overrides, quotas
from flurm.core.policy.assoc_qos_limits import (
    QOS_LIMITS,
    AppliedLimit,
    Measure,
    UsageGroup,
    applicable_limits,
    usage_groups_of,
)
from flurm.core.policy.tres import WALL, partition_tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Association, Qos, Registry, User
from flurm.core.records.scheduling import LimitKey

PART_MIN_NODE, PART_MAX_NODE, PART_TIME_LIMIT, ENFORCE_USAGE_THRES, NO_RESERVE, REQ_RESV = 1, 2, 4, 8, 0x10, 0x20
DENY_LIMIT, OVER_PART_QOS, NO_DECAY, USAGE_FACTOR_SAFE, RELATIVE = 0x40, 0x80, 0x100, 0x200, 0x400
"""Bits of `Qos.flags`."""
MAX_CACHED_LIMITS = 20_000
CACHED_LIMITS_PER_ASSOCIATION = 4
_NO_QOS = Qos("", 0)
_ACCRUE_LIMITS = frozenset(row.name for row in QOS_LIMITS if row.measure is Measure.ACCRUING)


@dataclass(frozen=True, eq=False, slots=True)
class EffectiveLimits:
    """The association, QOS and limits of the jobs with one user, account, QOS and partition."""

    lineage: tuple[Association, ...]
    """The association and its ancestors."""
    qos: Qos
    """The job's QOS, or an unnamed empty one if it has none."""
    all_qos: tuple[Qos, ...]
    """The job's and the partition's QOS, in order of precedence."""
    groups: tuple[UsageGroup, ...]
    bounds: tuple[AppliedLimit, ...]
    is_qos_forced: bool = False
    """Whether an operator set the QOS, so that the association need not allow it."""

    def qos_value(self, name: str, default: Any = 0) -> Any:
        """Return a setting of the job's QOS by its wire name."""
        return self.qos.limits.get(name, default)

    def association_value(self, name: str) -> Any:
        """Return a setting of the association or of its nearest ancestor that has it, or else 0."""
        return next((row.limits[name] for row in self.lineage if name in row.limits), 0)

    def first_qos_value(self, name: str, default: Any) -> Any:
        """Return a setting from the job's or the partition's QOS, whichever has it and takes precedence."""
        return next((row.limits[name] for row in self.all_qos if name in row.limits), default)

    @property
    def denies_on_limit(self) -> bool:
        """Whether a request that violates a limit is rejected instead of left pending (DenyOnLimit)."""
        return any(row.flags & DENY_LIMIT for row in self.all_qos)

    def lowest_limit(self, tres: int, *measures: Measure) -> int:
        """Return the lowest limit on a TRES among these measures, or UNLIMITED."""
        amounts = [bound.amount for bound in self.bounds if bound.tres == tres and bound.limit.measure in measures]
        return min(amounts, default=UNLIMITED)

    def relax_partition(self, partition: Partition) -> Partition:
        """Return the partition without the node and time limits that the QOS overrides."""
        overrides = {name: value for flag, name, value in _PARTITION_OVERRIDES if self.qos.flags & flag}
        return partition.with_(**overrides) if overrides else partition


_PARTITION_OVERRIDES = (
    (PART_MIN_NODE, "min_nodes", 0),
    (PART_MAX_NODE, "max_nodes", UNLIMITED),
    (PART_TIME_LIMIT, "max_time_min", UNLIMITED),
)
_cache: tuple[object, object, object, object, dict[tuple[Any, ...], EffectiveLimits]] = None, None, None, None, {}
"""The registry, partitions, accounting settings and settings, with the limits that were resolved from them."""


def effective_limits_of(cluster: Cluster, job: JobSpec | LimitKey, partition: str) -> EffectiveLimits:
    """Return a job's association, QOS and limits in a partition, less those an operator overrode.

    Results are cached.
    """
    # A `StateCache` would take longer to compare the tables than the rest of a lookup takes.
    registry, partitions, accounting, settings, cache = _cache
    if not (
        registry is cluster.registry
        and partitions is cluster.partitions
        and accounting is cluster.accounting
        and settings is cluster.settings
    ):
        cache = _new_cache(cluster)
    key = job.user_id, job.user_name, job.account, job.qos, partition
    limits = cache.get(key)
    if limits is None:
        if len(cache) >= MAX_CACHED_LIMITS + CACHED_LIMITS_PER_ASSOCIATION * len(cluster.registry.associations):
            cache = _new_cache(cluster)
        limits = cache[key] = _resolve_limits(cluster, LimitKey(*key))
    if isinstance(job, LimitKey) or not job.limit_overrides:
        return limits
    if (overridden := cache.get((key, job.limit_overrides))) is None:
        overridden = cache[key, job.limit_overrides] = _apply_overrides(limits, job.limit_overrides)
    return overridden


def _new_cache(cluster: Cluster) -> dict[tuple[Any, ...], EffectiveLimits]:
    """Start an empty cache for this state. Other threads keep the one that they already hold."""
    global _cache
    entries: dict[tuple[Any, ...], EffectiveLimits] = {}
    _cache = cluster.registry, cluster.partitions, cluster.accounting, cluster.settings, entries
    return entries


def usage_groups_in(cluster: Cluster, key: LimitKey, partitions: Iterable[str]) -> set[UsageGroup]:
    """Return the associations and QOS scopes whose limits count a job in any of its QOS and these partitions."""
    keys = [key._replace(qos=name) for name in key.qos_choices] or [key]
    return {group for name in partitions for item in keys for group in effective_limits_of(cluster, item, name).groups}


def find_qos(cluster: Cluster, name: str | None) -> Qos | None:
    """Return the QOS with this name, or None if it is missing or deleted."""
    qos = cluster.registry.qos.get(ascii_lower(name or ""))
    return None if qos is None or qos.deleted else qos


def find_user(registry: Registry, uid: int | None, login: str | None) -> User | None:
    """Return the user with this login name, or else with this uid, or None."""
    by_name = registry.users.get(ascii_lower(login or ""))
    if by_name is not None and not by_name.deleted:
        return by_name
    return None if uid is None else registry.user_by_uid(uid)


def total_tres(cluster: Cluster, partition: Partition | None) -> dict[int, int]:
    """Return the total TRES of a partition, or of the cluster if `partition` is None."""
    nodes = list(cluster.nodes.values()) if partition is None else cluster.nodes_in(partition.node_mask)
    totals = partition_tres(cluster, nodes, partition.name if partition else "")
    return {key: amount for key, amount in totals.items() if key != WALL}


def _resolve_limits(cluster: Cluster, key: LimitKey) -> EffectiveLimits:
    """Look up the association, QOS and limits for a job's user, account, QOS and partition."""
    partition = cluster.partitions.get(key.partition)
    association, partition_qos = (
        _find_association(cluster, key),
        find_qos(cluster, partition.qos if partition else None),
    )
    if key.partition and partition_qos is None and not (association and association.partition):
        return effective_limits_of(cluster, key, "")  # The partition has no effect, so share one result.
    lineage, job_qos = tuple(cluster.registry.lineage(association)), find_qos(cluster, key.qos)
    applied_qos = (
        partition_qos if partition_qos is None or partition_qos is job_qos else _without_accrue_limits(partition_qos)
    )
    candidates = [(applied_qos, partition), (None if job_qos is partition_qos else job_qos, None)]
    in_order = candidates[::-1] if job_qos and job_qos.flags & OVER_PART_QOS else candidates
    qos = tuple(_resolve_relative(cluster, row, scope) for row, scope in in_order if row is not None)
    bounds = tuple(applicable_limits(cluster.registry, key, qos, lineage)) if cluster.accounting.enforces_limits else ()
    groups = usage_groups_of(key, qos, lineage)
    if cluster.settings.fair_sharing and cluster.accounting.enforces_limits:
        quota_groups, bounds = quotas.apply_quota_rules(cluster, key, lineage, bounds)
        groups += quota_groups
    return EffectiveLimits(lineage, job_qos or _NO_QOS, qos, groups, bounds)


def _without_accrue_limits(qos: Qos) -> Qos:
    """Return a QOS without its accrual limits. As in Slurm, they do not apply to a partition QOS."""
    return qos.with_(limits={name: value for name, value in qos.limits.items() if name not in _ACCRUE_LIMITS})


def _apply_overrides(limits: EffectiveLimits, names: tuple[str, ...]) -> EffectiveLimits:
    """Return the effective limits without those that an operator has overridden."""
    qos = limits.qos.with_(flags=limits.qos.flags | PART_TIME_LIMIT) if admin_overrides.TIME in names else limits.qos
    bounds = tuple(bound for bound in limits.bounds if not admin_overrides.is_overridden(bound, names))
    return replace(limits, qos=qos, bounds=bounds, is_qos_forced=admin_overrides.QOS in names and qos.id != 0)


def _find_association(cluster: Cluster, key: LimitKey) -> Association | None:
    """Return the user's association in the job's or default account, preferring a partition-specific one."""
    registry, cluster_name = cluster.registry, ascii_lower(cluster.settings.cluster_name)
    if (user := find_user(registry, key.user_id, key.user_name)) is None:
        return None
    path = cluster_name, ascii_lower(key.account or user.default_accounts.get(cluster_name, "")), user.name
    return registry.association(*path, ascii_lower(key.partition)) or registry.association(*path)


def _resolve_relative(cluster: Cluster, qos: Qos, partition: Partition | None) -> Qos:
    """Convert the TRES percentages of a QOS with the Relative flag to absolute amounts."""
    if not qos.flags & RELATIVE:
        return qos
    totals = total_tres(cluster, partition)
    amounts = {
        name: {tres: percent * totals.get(tres, 0) // 100 for tres, percent in value.items()}
        for name, value in qos.limits.items()
        if isinstance(value, dict) and "mins" not in name
    }
    return qos.with_(limits=qos.limits | amounts)
