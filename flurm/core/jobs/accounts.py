"""Whom a job is charged to: its association, its QOS and its key."""

from functools import cache, partial

from flurm.core.commands import ChangeRegistry, Reported
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs.open_times import retimed
from flurm.core.outcome import Outcome, rejected
from flurm.core.places.licenses import with_deficits
from flurm.core.policy import usage
from flurm.core.policy.terms import Terms, terms_of
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.registry import NORMAL, Association, WcKey
from flurm.core.records.sharing import keep_once
from flurm.core.records.tables import put_changed

DECIDING = frozenset({"account", "wckey", "partitions", "qos"})
"""Who changes one of these in a job has it checked anew."""


def association_of(cluster: Cluster, spec: JobSpec, partition: str) -> Association | None:
    """Whom it is charged to."""
    return next(iter(terms_of(cluster, spec, partition).lineage), None)


def without_strange_account(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Unless that is refused, a job that names an account which is not its user's has his default one: else it would be
    charged to nobody. Before anybody has made an account, the name is a label and stays."""
    is_open = cluster.accounting.is_named and "associations" not in cluster.accounting.enforced
    if not (spec.account and is_open and cluster.machine_version >= 2):
        return spec
    if any(association_of(cluster, spec, name) for name in spec.partitions):
        return spec
    plain = spec.with_(account=None)
    has_accounts = any(each.account != "root" and not each.deleted for each in cluster.registry.associations.values())
    return plain if has_accounts and association_of(cluster, plain, spec.partitions[0]) else spec


def filled_in(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """The job with the account, QOS and key that it has where it names none; a default key has a star before it."""
    if not cluster.accounting.is_named:
        return spec
    registry, found = cluster.registry, association_of(cluster, spec, spec.partitions[0])
    qos_id, account, wckey = NORMAL, spec.account, ""
    if found is not None:
        allowed = registry.qos_of(found)
        qos_id = registry.default_qos_of(found) or (min(allowed) if len(allowed) == 1 else NORMAL)
        account, wckey = found.account, registry.users[found.user].default_wckeys.get(found.cluster, "")
    return spec.with_(
        account=account,
        qos=lowered(spec.qos or "") or next((each.name for each in registry.qos.values() if each.id == qos_id), None),
        wckey=lowered(spec.wckey or "") or (f"*{wckey}" if cluster.accounting.tracks_wckeys else None),
    )


def caught_up(cluster: Cluster, now_s: int) -> Cluster:
    """Jobs that were taken while no accounts were known get their defaults, once their associations are. Without a
    QOS one would escape its limits, and never start where AccountingStorageEnforce has `qos`."""
    if not (cluster.accounting.is_named and cluster.registry.qos):
        return cluster
    anew, jobs = cache(partial(filled_in, cluster)), map(cluster.jobs.__getitem__, (*cluster.pending, *cluster.active))
    changed = {
        job.id: keep_once(job.with_(spec=anew(job.spec), revision=job.revision + 1))
        for job in jobs
        if _lacks_defaults(cluster, job.spec)
    }
    return put_changed(cluster, changed.values()).with_(jobs_changed_s=now_s) if changed else cluster


def with_late_defaults(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """The same for a job that had ended by then, and is requeued."""
    return filled_in(cluster, spec) if _lacks_defaults(cluster, spec) else spec


def _lacks_defaults(cluster: Cluster, spec: JobSpec) -> bool:
    is_open = cluster.accounting.is_named and None in (spec.account, spec.qos)
    return is_open and association_of(cluster, spec, spec.partitions[0]) is not None


def are_demanded(cluster: Cluster) -> bool:
    """Whether users need associations. They do not before a daemon has told who may run jobs."""
    is_known = lowered(cluster.settings.cluster_name) in cluster.registry.sites
    return is_known and "associations" in cluster.accounting.enforced


def refusal(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Why AccountingStorageEnforce keeps a job out."""
    if not are_demanded(cluster):
        return None
    if any(association_of(cluster, spec, name) is None for name in spec.partitions):
        return Refusal.INVALID_ACCOUNT
    welcome = [is_welcome(cluster, spec, cluster.partitions[n]) for n in spec.partitions if n in cluster.partitions]
    if not (all if cluster.settings.enforce_part_limits == "ALL" else any)(welcome):
        return Refusal.INVALID_ACCOUNT
    return refusal_of_key(cluster, spec)


def refusal_of_key(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Why it keeps a job out for its key."""
    if "wckeys" not in cluster.accounting.enforced or not are_demanded(cluster):
        return None
    found = next(filter(None, (association_of(cluster, spec, name) for name in spec.partitions)), None)
    if found is None:
        return Refusal.INVALID_ACCOUNT
    registry = cluster.registry
    wckey = (spec.wckey or "").removeprefix("*") or registry.users[found.user].default_wckeys.get(found.cluster, "")
    return None if registry.has(WcKey(found.cluster, found.user, lowered(wckey))) else Refusal.INVALID_WCKEY


def is_welcome(cluster: Cluster, spec: JobSpec, partition: Partition) -> bool:
    """Whether AllowAccounts and DenyAccounts let a job in; an account stands for those below it too."""
    allowed, denied = lowered(partition.allow_accounts or "all"), lowered(partition.deny_accounts or "")
    if "associations" not in cluster.accounting.enforced or (allowed == "all" and not denied):
        return True
    above = cluster.registry.lineage(association_of(cluster, spec, partition.name))
    names = {lowered(spec.account or ""), *(each.account for each in above)}
    return names.isdisjoint(denied.split(",")) if allowed == "all" else not names.isdisjoint(allowed.split(","))


def has_its_qos(cluster: Cluster, terms: Terms) -> bool:
    """Whether a job's association may use its QOS, where that counts."""
    if "qos" not in cluster.accounting.enforced or not terms.lineage or terms.is_qos_given:
        return True
    return terms.qos.id in cluster.registry.qos_of(terms.lineage[0])


def is_qos_welcome(spec: JobSpec, partition: Partition) -> bool:
    """Whether AllowQos and DenyQos let a job in; where no accounts are kept it has none."""
    allowed, denied = lowered(partition.allow_qos or "all"), lowered(partition.deny_qos or "")
    return not spec.qos or (spec.qos not in denied.split(",") if allowed == "all" else spec.qos in allowed.split(","))


def is_below_threshold(cluster: Cluster, terms: Terms) -> bool:
    """Whether a job's fair share is less than the UsageThreshold of its QOS."""
    share = cluster.ranking.fair_shares.get(terms.lineage[0].id, 1) if terms.lineage else 1
    return bool(share < terms.of_qos("usage_thres"))


def queued_anew(job: Job, now_s: int) -> Job:
    """The job as a further record of the history, which tells those of one job apart by that time."""
    return job.with_(queued_s=max(now_s, job.entered_s + 1))


def change_registry(cluster: Cluster, command: ChangeRegistry) -> Outcome:
    """Take rows in, unless the registry is no longer the one for which they were decided."""
    if command.based_on != cluster.registry.version:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    changes = any(map(cluster.registry.has, command.rows))
    if cluster.machine_version >= 2 and changes:  # new rows alone delay no plan
        cluster = cluster.with_(terms_version=cluster.terms_version + 1)
    registry = cluster.registry.with_rows(command.rows).with_(version=command.based_on + 1)
    which = "copied_registry" if cluster.accounting.keeper == "daemon" else "own_registry"
    cluster = usage.without_removed(cluster.with_(**{which: registry}), cluster.registry, command.rows)
    if any(isinstance(row, Association) for row in command.rows):
        cluster = caught_up(cluster, command.now_s)
    cluster = with_deficits(cluster, command.rows)
    if cluster.accounting.has_limits and (changes or any(getattr(row, "limits", None) for row in command.rows)):
        cluster = retimed(cluster, command.now_s)
    return Outcome(cluster, effects=(ScheduleSoon(),) if cluster.pending else ())


def reported(cluster: Cluster, command: Reported) -> Outcome:
    """Note how much of the log an accounting daemon knows."""
    return Outcome(cluster.with_(reported_index=max(cluster.reported_index, command.index)))
