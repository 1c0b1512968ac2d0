"""Resolve and check a job's association, QOS and wckey, and apply registry changes."""

from functools import cache, partial

from flurm.core.commands import AccountingAcked, ChangeRegistry
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs import leaving_default, qos_lists
from flurm.core.jobs.implicit_time_limit import refresh_pending_jobs
from flurm.core.outcome import Outcome, rejected
from flurm.core.policy import quotas, usage
from flurm.core.policy.effective_limits import EffectiveLimits, effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Partition
from flurm.core.records.registry import NORMAL_QOS_ID, Association, Qos, WcKey
from flurm.core.records.tables import put_changed_jobs
from flurm.core.select.licenses import with_deficits

ACCOUNTING_FIELDS = frozenset({"account", "wckey", "partitions", "qos"})
"""Updating any of these fields repeats the job's access checks."""


def association_of(cluster: Cluster, spec: JobSpec, partition: str) -> Association | None:
    """Return the association that a job is charged to in a partition, or None."""
    return next(iter(effective_limits_of(cluster, spec, partition).lineage), None)


@versioned
def drop_invalid_account(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Clear an account for which the user has no association, so that the default account is charged.

    This applies only if associations are not enforced. Until an account has been created, the name is kept as a label.
    """
    is_unenforced = cluster.accounting.is_configured and "associations" not in cluster.accounting.enforced
    if not (spec.account and is_unenforced):
        return spec
    if any(association_of(cluster, spec, name) for name in spec.partitions):
        return spec
    without_account = spec.with_(account=None)
    has_accounts = any(row.account != "root" and not row.deleted for row in cluster.registry.associations.values())
    return without_account if has_accounts and association_of(cluster, without_account, spec.partitions[0]) else spec


def with_account_defaults(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Return the spec with its default account, QOS and wckey filled in. A default wckey starts with `*`."""
    if not cluster.accounting.is_configured:
        return spec
    registry, association = cluster.registry, association_of(cluster, spec, spec.partitions[0])
    qos_id, account, wckey = NORMAL_QOS_ID, spec.account, ""
    if association is not None:
        allowed = registry.allowed_qos_ids(association)
        qos_id = registry.default_qos_of(association) or (min(allowed) if len(allowed) == 1 else NORMAL_QOS_ID)
        account, wckey = (
            association.account,
            registry.users[association.user].default_wckeys.get(association.cluster, ""),
        )
    spec = spec.with_(
        account=account,
        qos=ascii_lower(spec.qos or "") or next((qos.name for qos in registry.qos.values() if qos.id == qos_id), None),
        wckey=ascii_lower(spec.wckey or "") or (f"*{wckey}" if cluster.accounting.tracks_wckeys else None),
    )
    return qos_lists.split_list(cluster, spec) if "," in (spec.qos or "") else spec


def fill_missing_defaults(cluster: Cluster, now_s: int) -> Cluster:
    """Give a default account and QOS to live jobs that were submitted before their association was known.

    Without a QOS, a job would escape its limits, and would never start under AccountingStorageEnforce=qos.
    """
    if not (cluster.accounting.is_configured and cluster.registry.qos):
        return cluster
    fill, jobs = (
        cache(partial(with_account_defaults, cluster)),
        map(cluster.jobs.__getitem__, (*cluster.pending, *cluster.active)),
    )
    changed = {
        job.id: intern_job(job.with_(spec=fill(job.spec), revision=job.revision + 1))
        for job in jobs
        if _lacks_defaults(cluster, job.spec)
    }
    return put_changed_jobs(cluster, changed.values()).with_(jobs_changed_s=now_s) if changed else cluster


def with_late_defaults(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Fill in the account defaults of a requeued job that ended before its association was known or changed."""
    spec = leaving_default.in_present_account(cluster, spec)
    return with_account_defaults(cluster, spec) if _lacks_defaults(cluster, spec) else spec


def _lacks_defaults(cluster: Cluster, spec: JobSpec) -> bool:
    """Return whether the spec lacks an account or QOS although its association is now known."""
    is_incomplete = cluster.accounting.is_configured and None in (spec.account, spec.qos)
    return is_incomplete and association_of(cluster, spec, spec.partitions[0]) is not None


def are_associations_enforced(cluster: Cluster) -> bool:
    """Return whether jobs need an association. This is False until accounting knows this cluster."""
    is_known = ascii_lower(cluster.settings.cluster_name) in cluster.registry.sites
    return is_known and "associations" in cluster.accounting.enforced


def check_account(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Return the AccountingStorageEnforce error for a job's account or wckey, or None."""
    if not are_associations_enforced(cluster):
        return None
    if any(association_of(cluster, spec, name) is None for name in spec.partitions):
        return Refusal.INVALID_ACCOUNT
    allowed = [
        partition_allows_account(cluster, spec, cluster.partitions[n])
        for n in spec.partitions
        if n in cluster.partitions
    ]
    if not (all if cluster.settings.enforce_part_limits == "ALL" else any)(allowed):
        return Refusal.INVALID_ACCOUNT
    return check_wckey(cluster, spec)


def check_wckey(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Return the AccountingStorageEnforce error for a job's wckey, or None."""
    if "wckeys" not in cluster.accounting.enforced or not are_associations_enforced(cluster):
        return None
    association = next(filter(None, (association_of(cluster, spec, name) for name in spec.partitions)), None)
    if association is None:
        return Refusal.INVALID_ACCOUNT
    registry = cluster.registry
    wckey = (spec.wckey or "").removeprefix("*") or registry.users[association.user].default_wckeys.get(
        association.cluster, ""
    )
    return (
        None
        if registry.has(WcKey(association.cluster, association.user, ascii_lower(wckey)))
        else Refusal.INVALID_WCKEY
    )


def partition_allows_account(cluster: Cluster, spec: JobSpec, partition: Partition) -> bool:
    """Return whether AllowAccounts and DenyAccounts admit a job. A listed account includes its subaccounts."""
    allowed, denied = ascii_lower(partition.allow_accounts or "all"), ascii_lower(partition.deny_accounts or "")
    if "associations" not in cluster.accounting.enforced or (allowed == "all" and not denied):
        return True
    ancestors = cluster.registry.lineage(association_of(cluster, spec, partition.name))
    names = {ascii_lower(spec.account or ""), *(ancestor.account for ancestor in ancestors)}
    return names.isdisjoint(denied.split(",")) if allowed == "all" else not names.isdisjoint(allowed.split(","))


def association_allows_qos(cluster: Cluster, limits: EffectiveLimits) -> bool:
    """Return whether a job's association may use its QOS, or QOS access is not enforced."""
    if (
        cluster.settings.fair_sharing
        and limits.qos.name == quotas.PREEMPTIBLE_QOS
        and cluster.scheduling.preemption.by != "qos"
    ):
        return False  # Its jobs would exceed quotas, and nothing could preempt them.
    if "qos" not in cluster.accounting.enforced or not limits.lineage or limits.is_qos_forced:
        return True
    return limits.qos.id in cluster.registry.allowed_qos_ids(limits.lineage[0])


def partition_allows_qos(spec: JobSpec, partition: Partition) -> bool:
    """Return whether AllowQos and DenyQos admit a job. A job without a QOS is always admitted."""
    allowed, denied = ascii_lower(partition.allow_qos or "all"), ascii_lower(partition.deny_qos or "")
    return not spec.qos or (spec.qos not in denied.split(",") if allowed == "all" else spec.qos in allowed.split(","))


def is_below_threshold(cluster: Cluster, limits: EffectiveLimits) -> bool:
    """Return whether a job's fair share is below the UsageThreshold of its QOS."""
    share = cluster.priority_state.fair_shares.get(limits.lineage[0].id, 1) if limits.lineage else 1
    return bool(share < limits.qos_value("usage_thres"))


def with_new_queue_time(job: Job, now_s: int) -> Job:
    """Give a job a strictly later queue time, which starts a new record in the accounting history."""
    return job.with_(queued_s=max(now_s, job.record_start_s + 1))


def change_registry(cluster: Cluster, command: ChangeRegistry) -> Outcome:
    """Store changed account, user, association and QOS rows, and update the affected jobs.

    The rows are rejected if they were computed from another version of those records.
    """
    if command.base_version != cluster.registry.version:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    modifies_rows = any(map(cluster.registry.has, command.rows))
    if modifies_rows:  # new rows alone do not invalidate a plan
        cluster = invalidate_plans(cluster)
    registry = cluster.registry.with_rows(command.rows).with_(version=command.base_version + 1)
    field = "copied_registry" if cluster.accounting.backend == "daemon" else "own_registry"
    changed = leaving_default.move_usage_and_jobs(cluster.with_(**{field: registry}), command.rows, command.now_s)
    cluster = usage.drop_removed_usage(changed, cluster.registry, command.rows)
    if any(isinstance(row, Association) for row in command.rows):
        cluster = fill_missing_defaults(cluster, command.now_s)
    if modifies_rows and any(isinstance(row, Qos) for row in command.rows):
        cluster = qos_lists.refresh_pending_jobs(cluster, command.now_s)
    cluster = with_deficits(cluster, command.rows)
    if cluster.accounting.enforces_limits and (
        modifies_rows or any(getattr(row, "limits", None) for row in command.rows)
    ):
        cluster = refresh_pending_jobs(cluster, command.now_s)
    return Outcome(cluster, effects=(ScheduleSoon(),) if cluster.pending else ())


@versioned
def invalidate_plans(cluster: Cluster) -> Cluster:
    """Record a change of limits, so that scheduling plans computed before it are discarded."""
    return cluster.with_(limits_version=cluster.limits_version + 1)


def record_accounting_ack(cluster: Cluster, command: AccountingAcked) -> Outcome:
    """Record the highest log index that the accounting daemon has acknowledged."""
    return Outcome(cluster.with_(reported_index=max(cluster.reported_index, command.index)))
