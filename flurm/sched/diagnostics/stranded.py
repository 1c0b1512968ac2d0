"""The queued jobs and the users that a change of the configuration or of a quota would leave unable to run."""

from collections.abc import Iterator
from functools import cache

from flurm.core.jobs import access_checks, accounts, fair_sharing
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.policy.assoc_qos_limits import tres_name_of
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import JobSpec
from flurm.core.select import placement
from flurm.core.select.feasibility_cache import cached_layout
from flurm.sched.limits import limit_context_of
from flurm.sched.partition_access import GroupLookup, check_partition_access

MAX_USERS_CHECKED, MAX_USERS_NAMED = 1000, 10


def describe_stranded_jobs(before: Cluster, after: Cluster, groups_of: GroupLookup) -> str | None:
    """Describe the pending jobs that could start some day in `before` but never in `after`, or return None."""

    @cache
    def new_obstacle(old: JobSpec, new: JobSpec) -> str | None:
        obstacle = _find_obstacle(after, new, groups_of)
        return obstacle if obstacle and not _find_obstacle(before, old, groups_of) else None

    stranded = [
        (job, obstacle)
        for job in map(after.jobs.__getitem__, sorted(after.pending))
        if job.id in before.jobs and (obstacle := new_obstacle(before.jobs[job.id].spec, job.spec))
    ]
    if not stranded:
        return None
    job, obstacle = stranded[0]
    owner = job.spec.user_name or f"uid {job.spec.user_id}"
    example = f"job {format_squeue_id(job)} of {owner} ({obstacle})"
    return f"{len(stranded)} queued job(s) could never start, such as {example}"


def _find_obstacle(cluster: Cluster, spec: JobSpec, groups_of: GroupLookup) -> str | None:
    """Return why a job can never start, or None if it can in one of its partitions and QOS."""
    obstacles = [
        next(_obstacles_in(cluster, choice, name, groups_of), None)
        for choice in spec.for_each_qos()
        for name in spec.partitions
        if name in cluster.partitions
    ]
    return obstacles[0] if obstacles and all(obstacles) else None


def _obstacles_in(cluster: Cluster, spec: JobSpec, name: str, groups_of: GroupLookup) -> Iterator[str]:
    """Yield what keeps a job out of a partition even when it is idle."""
    partition = cluster.partitions[name]
    denial = limit_context_of(cluster, spec, partition).denial
    if denial is not None and denial.reason not in (Reason.USAGE_THRESHOLD, Reason.LIMIT):
        yield str(denial.reason)
    if not _may_use(cluster, spec, name, groups_of):
        yield f"no access to partition {name}"
    if bound := access_checks.first_violated_limit(cluster, spec, name):
        tres = tres_name_of(cluster.registry, bound.tres)
        amount = f"{tres}={bound.amount}" if tres else bound.amount
        yield f"it exceeds {bound.limit.title}={amount} of {bound.owner}"
    relaxed = effective_limits_of(cluster, spec, name).relax_partition(partition)
    request = placement.resource_request_of(spec)
    if problem := placement.find_infeasibility(cluster, request, relaxed, cached_layout(cluster)):
        yield str(problem.reason or f"no node of partition {name} fits it")


def _may_use(cluster: Cluster, spec: JobSpec, name: str, groups_of: GroupLookup) -> bool:
    partition = cluster.partitions[name]
    is_denied = check_partition_access(cluster, partition, spec.user_id, groups_of)
    return not is_denied and accounts.partition_allows_account(cluster, spec, partition)


def describe_lockout(before: Cluster, after: Cluster, groups_of: GroupLookup) -> Iterator[str]:
    """Yield a warning about the users who can submit jobs in `before` but not in `after`."""
    if _needs_manual_accounts(after) and not _needs_manual_accounts(before):
        yield (
            "users without an account can no longer submit jobs; add each with `sacctmgr add user`, or set "
            "fair_sharing=true to add them automatically"
        )
    users = {row.uid: row.name for row in before.registry.users.values() if row.uid is not None and not row.deleted}
    users |= {job.spec.user_id: job.spec.user_name or str(job.spec.user_id) for job in before.jobs.values()}
    names = [
        name
        for uid, name in sorted(users.items())[:MAX_USERS_CHECKED]
        if not _can_submit(after, uid, name, groups_of) and _can_submit(before, uid, name, groups_of)
    ]
    if names:
        more = f" and {len(names) - MAX_USERS_NAMED} more" if names[MAX_USERS_NAMED:] else ""
        yield f"the change locks out these users: {', '.join(names[:MAX_USERS_NAMED])}{more}"


def _needs_manual_accounts(cluster: Cluster) -> bool:
    return "associations" in cluster.accounting.enforced and not cluster.settings.fair_sharing


def _can_submit(cluster: Cluster, uid: int, name: str, groups_of: GroupLookup) -> bool:
    """Return whether some partition accepts a user's job in the default account."""
    cluster = fair_sharing.with_user(cluster, uid, name)
    specs = (JobSpec(user_id=uid, user_name=name, partitions=(partition,)) for partition in cluster.partitions)
    return any(
        not accounts.check_account(cluster, spec) and _may_use(cluster, spec, spec.partitions[0], groups_of)
        for spec in specs
    )
