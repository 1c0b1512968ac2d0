"""Whom a job is charged to: its association, its QOS and its key, and what it has cost them when a run is over."""

from flurm.core.commands import ChangeRegistry, Reported
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.registry import BILLING, CPU, MEMORY, NODE, NORMAL, Association, Site, WcKey

DECIDING = frozenset({"account", "wckey", "partitions"})
"""Who changes one of these in a job has it checked anew."""


def association_of(cluster: Cluster, spec: JobSpec, partition: str) -> Association | None:
    """That of the user in the job's account or his default one: for the partition, else for all."""
    registry, here = cluster.registry, cluster.settings.cluster_name.lower()
    user = registry.users.get((spec.user_name or "").lower()) or registry.user_with(spec.user_id)
    if user is None:
        return None
    whose = here, (spec.account or user.default_accounts.get(here, "")).lower(), user.name
    return registry.association(*whose, partition.lower()) or registry.association(*whose)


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
        qos=spec.qos or next((each.name for each in registry.qos.values() if each.id == qos_id), None),
        wckey=spec.wckey or (f"*{wckey}" if cluster.accounting.tracks_wckeys else None),
    )


def refusal(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Why AccountingStorageEnforce keeps a job out. Nothing does before a daemon has told who may run jobs."""
    enforced, registry = cluster.accounting.enforced, cluster.registry
    if "associations" not in enforced or not registry.has(Site(cluster.settings.cluster_name.lower())):
        return None
    found = association_of(cluster, spec, spec.partitions[0])
    if found is None:
        return Refusal.INVALID_ACCOUNT
    welcome = [is_welcome(cluster, spec, cluster.partitions[n]) for n in spec.partitions if n in cluster.partitions]
    if not (all if cluster.settings.enforce_part_limits == "ALL" else any)(welcome):
        return Refusal.INVALID_ACCOUNT
    wckey = (spec.wckey or "").removeprefix("*") or registry.users[found.user].default_wckeys.get(found.cluster, "")
    if "wckeys" in enforced and not registry.has(WcKey(found.cluster, found.user, wckey.lower())):
        return Refusal.INVALID_WCKEY
    return None


def is_welcome(cluster: Cluster, spec: JobSpec, partition: Partition) -> bool:
    """Whether AllowAccounts and DenyAccounts let a job in; an account stands for those below it too."""
    allowed, denied = (partition.allow_accounts or "all").lower(), (partition.deny_accounts or "").lower()
    if "associations" not in cluster.accounting.enforced or (allowed == "all" and not denied):
        return True
    above = cluster.registry.lineage(association_of(cluster, spec, partition.name))
    names = {(spec.account or "").lower(), *(each.account for each in above)}
    return names.isdisjoint(denied.split(",")) if allowed == "all" else not names.isdisjoint(allowed.split(","))


def cost_of(job: Job, now_s: int) -> dict[int, int]:
    """Seconds by TRES that a running job has had of what it holds now."""
    assert job.allocation is not None
    held, seconds = job.allocation.held, max(0, now_s - max(job.start_s, job.queued_s))
    amounts = {CPU: held.cpus, MEMORY: held.memory_mib, NODE: len(job.allocation.shares), BILLING: held.cpus}
    return {tres: amount * seconds for tres, amount in amounts.items()}


def charged(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """The cluster with that on the bill of the job's association."""
    found = association_of(cluster, job.spec, job.partition)
    if found is None:
        return cluster
    before = cluster.usage.get(found.id, {})
    after = {tres: before.get(tres, 0) + seconds for tres, seconds in cost_of(job, now_s).items()}
    return cluster.with_(usage=cluster.usage.set(found.id, after))


def queued_anew(job: Job, now_s: int) -> Job:
    """The job as a further record of the history, which tells those of one job apart by that time."""
    return job.with_(queued_s=max(now_s, (job.queued_s or job.submit_s) + 1))


def change_registry(cluster: Cluster, command: ChangeRegistry) -> Outcome:
    """Take rows in, unless the registry is no longer the one for which they were decided."""
    if command.based_on != cluster.registry.version:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    registry = cluster.registry.with_rows(command.rows).with_(version=command.based_on + 1)
    which = "copied_registry" if cluster.accounting.keeper == "daemon" else "own_registry"
    return Outcome(cluster.with_(**{which: registry}))


def reported(cluster: Cluster, command: Reported) -> Outcome:
    """Note how much of the log an accounting daemon knows."""
    return Outcome(cluster.with_(reported_index=max(cluster.reported_index, command.index)))
