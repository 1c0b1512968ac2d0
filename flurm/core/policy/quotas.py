"""Quotas under `fair_sharing`: where they are stored, and which jobs they count.

| Quota | Stored as |
|---|---|
| Per user | MaxTRESPerUser of the QOS `normal` |
| Of one user | GrpTRES of the user's associations |
| Of an account | GrpTRES of the account's association |

Slurm's rules for these limits change in two ways. A user's own quota replaces the per-user quota, so it can also be
higher, and it counts the user's jobs in all accounts. Jobs in the QOS `preemptible` are exempt from all quotas and do
not use them up, because otherwise they would block the very jobs that may preempt them.

A GrpTRES amount that a coordinator set is not a quota. It limits only its own association, in addition to the quotas.
"""

from flurm.core.policy.assoc_qos_limits import ASSOCIATION_LIMITS, AppliedLimit, UsageGroup, limit_reason_name
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import NORMAL_QOS_ID, Association, Limits, Qos, Registry
from flurm.core.records.scheduling import LimitKey
from flurm.core.records.state_cache import StateCache

DEFAULT_ACCOUNT, PREEMPTIBLE_QOS = "default", "preemptible"
PER_USER_LIMIT, GROUP_LIMIT = "max_tres_pu", "grp_tres"
RESOURCES = {"gpus": "gres/gpu", "cpus": "cpu", "mem": "mem"}
"""The TRES that `flurm quota` limits, by its name for them."""
_RESOURCE_ALIASES = {"gpu": "gpus", "cpu": "cpus", "memory": "mem"}
_GROUP_LIMIT = next(limit for limit in ASSOCIATION_LIMITS if limit.name == GROUP_LIMIT)
_USER_QUOTAS = StateCache[str, dict[str, dict[int, int]]]("registry.associations")


def resource_name(text: str) -> str:
    """Return a user's word for a resource in lower case, and as in `RESOURCES` if it means one of those."""
    return _RESOURCE_ALIASES.get(text.lower(), text.lower())


def is_preemptible(cluster: Cluster, job: JobSpec | LimitKey) -> bool:
    """Return whether a job runs outside all quotas."""
    return job.qos == PREEMPTIBLE_QOS and cluster.settings.fair_sharing


def amounts_in(limits: Limits, name: str) -> dict[int, int]:
    """Return one TRES limit of an association or QOS, by TRES ID."""
    amounts = limits.get(name)
    return amounts if isinstance(amounts, dict) else {}


def normal_qos(cluster: Cluster) -> Qos:
    """Return the QOS that holds the per-user quota. It may be marked as deleted."""
    return cluster.registry.qos["normal"]


def quota_in(row: Association) -> dict[int, int]:
    """Return the amounts of an association's GrpTRES that no coordinator set, by TRES ID."""
    return {tres: n for tres, n in amounts_in(row.limits, GROUP_LIMIT).items() if tres not in row.coordinator_tres}


def quotas_by_user(registry: Registry, cluster_name: str) -> dict[str, dict[int, int]]:
    """Return the users' own quotas by name. If a user's associations differ, the highest amount counts."""
    by_user: dict[str, dict[int, int]] = {}
    for row in registry.associations.values():
        if row.user and row.limits and row.cluster == cluster_name and not row.deleted:
            for tres, amount in quota_in(row).items():
                quota = by_user.setdefault(row.user, {})
                quota[tres] = max(amount, quota.get(tres, 0))
    return by_user


def user_quotas(cluster: Cluster) -> dict[str, dict[int, int]]:
    """Return `quotas_by_user` for this cluster, cached until an association changes."""
    cache, cluster_name = _USER_QUOTAS.for_state(cluster), ascii_lower(cluster.settings.cluster_name)
    if cluster_name not in cache:
        cache[cluster_name] = quotas_by_user(cluster.registry, cluster_name)
    return cache[cluster_name]


def apply_quota_rules(
    cluster: Cluster, key: LimitKey, lineage: tuple[Association, ...], bounds: tuple[AppliedLimit, ...]
) -> tuple[tuple[UsageGroup, ...], tuple[AppliedLimit, ...]]:
    """Return the further groups that count a job, and its limits. `bounds` are the limits under Slurm's rules."""
    if is_preemptible(cluster, key):
        return (), tuple(bound for bound in bounds if bound.limit is not _GROUP_LIMIT)
    groups: list[UsageGroup] = [("quota", row.id, None) for row in lineage if GROUP_LIMIT in row.limits]
    own = user_quotas(cluster).get(lineage[0].user, {}) if lineage else {}
    limits = [
        bound._replace(group=("quota", bound.group[1], None)) if bound.limit is _GROUP_LIMIT else bound
        for bound in bounds
        if not (_is_per_user_quota(bound) and bound.tres in own)
    ]
    if own:
        groups.append(group := ("user quota", key.user_id, None))
        # The limits of the job's QOS still override those of associations.
        overridden = {bound.tres for bound in bounds if bound.limit.name == GROUP_LIMIT and bound.group[0] == "qos"}
        limits += [
            AppliedLimit(
                _GROUP_LIMIT, tres, amount, group, f"user {lineage[0].user}",
                limit_reason_name(cluster.registry, _GROUP_LIMIT, tres),
            )
            for tres, amount in sorted(own.items())
            if tres not in overridden
        ]  # fmt: skip
    return tuple(groups), tuple(limits)


def is_quota(cluster: Cluster, bound: AppliedLimit) -> bool:
    """Return whether a limit is of a kind that `flurm quota` sets."""
    return cluster.settings.fair_sharing and (bound.limit is _GROUP_LIMIT or _is_per_user_quota(bound))


def _is_per_user_quota(bound: AppliedLimit) -> bool:
    return bound.limit.name == PER_USER_LIMIT and bound.group[1] == NORMAL_QOS_ID
