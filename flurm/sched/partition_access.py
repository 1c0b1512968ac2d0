"""Partition access checks, shared by job submission, test-only submission, update and start.

If a user loses access to a partition, the jobs there stay pending with reason PartitionConfig until access is restored.
Group membership comes from the host's database, so callers pass in a lookup function.
"""

from collections.abc import Callable, Iterable
from itertools import filterfalse
from operator import attrgetter
from typing import NamedTuple, Protocol

from flurm.core.commands import PendingUpdate
from flurm.core.jobs.accounts import partition_allows_account
from flurm.core.outcome import is_super_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.core.records.reservations import Reservation, access_list_allows
from flurm.sched.queue import PackedOrder, partitions_to_try


class UserGroups(Protocol):
    """The Unix groups of one user. A set of group names satisfies this protocol."""

    def intersection(self, names: Iterable[str], /) -> frozenset[str]:
        """Return the groups in `names` that the user belongs to."""


GroupLookup = Callable[[int], UserGroups]
"""Returns the groups of a uid."""
access_key = attrgetter("spec.user_id", "spec.user_name", "spec.account", "spec.partitions", "partition")
"""Returns the fields of a job that determine which partitions it may use."""


def check_partition_access(
    cluster: Cluster, partition: Partition, user_id: int, groups_of: GroupLookup
) -> Refusal | None:
    """Return the error that denies a user access to a partition, or None if access is allowed."""
    if partition.disable_root_jobs and user_id == 0:
        return Refusal.USER_ID_MISSING
    if partition.root_only and not is_super_user(cluster, user_id):
        return Refusal.ACCESS_DENIED
    return None if has_allowed_group(cluster, partition, user_id, groups_of) else Refusal.PARTITION_GROUP


def has_allowed_group(cluster: Cluster, partition: Partition, user_id: int, groups_of: GroupLookup) -> bool:
    """Return whether the user is a superuser or has a primary or supplementary group in AllowGroups."""
    if partition.allow_groups is None or is_super_user(cluster, user_id):
        return True
    return bool(groups_of(user_id).intersection(partition.allow_groups.split(",")))


class AdmittedQueue(NamedTuple):
    """The input of a scheduling cycle, in which each job lists only the partitions that it may use."""

    cluster: Cluster
    order: tuple[int, ...] | PackedOrder
    updates: tuple[PendingUpdate, ...] = ()
    """Pending reason updates for the jobs that were left out."""


def completing_partitions(
    cluster: Cluster, now_s: int, wait_s: int, job_ids: Iterable[int] | None = None
) -> frozenset[str]:
    """Return the partitions with a job that ended within the last `wait_s` and is still completing.

    They start no jobs until all nodes of that job are free, which reduces fragmentation for large jobs (slurm.conf(5),
    CompleteWait). `job_ids` are the jobs to examine, by default all active ones.
    """
    mask = 0
    for job in map(cluster.jobs.__getitem__, cluster.active if job_ids is None else job_ids) if wait_s else ():
        if job.is_completing and job.end_s + wait_s > now_s:
            mask |= job.completing
    return frozenset(name for name, partition in cluster.partitions.items() if partition.node_mask & mask)


def admit_queue(
    cluster: Cluster, order: tuple[int, ...], groups_of: GroupLookup, completing: frozenset[str] = frozenset()
) -> AdmittedQueue:
    """Remove jobs from the queue that partition access, CompleteWait or federation rules block.

    `order` lists the pending job IDs. `completing` names the partitions in which CompleteWait delays all starts.
    """
    if cluster.federation is None:
        return _filter_by_partition_access(cluster, order, groups_of, completing)
    from flurm.core.federation.rules import is_lock_unavailable

    if not cluster.federation.local_member.starts_jobs:
        return AdmittedQueue(cluster, ())
    locked = {
        job.id: job
        for job in map(cluster.jobs.__getitem__, order)
        if job.federation and is_lock_unavailable(cluster, job)
    }
    rest = _filter_by_partition_access(cluster, tuple(filterfalse(locked.__contains__, order)), groups_of, completing)
    updates = [
        PendingUpdate(job.id, Reason.FED_JOB_LOCK) for job in locked.values() if job.reason is not Reason.FED_JOB_LOCK
    ]
    return rest._replace(updates=(*rest.updates, *updates))


def _filter_by_partition_access(
    cluster: Cluster, order: tuple[int, ...], groups_of: GroupLookup, completing: frozenset[str]
) -> AdmittedQueue:
    """Restrict each queued job to the partitions that it may use now, and drop jobs that have none.

    `completing` names the partitions in which CompleteWait delays all starts.
    """
    cluster = expand_reservation_groups(cluster, (cluster.jobs[job_id].spec.user_id for job_id in order), groups_of)
    restricted = restricted_partitions(cluster)
    if not restricted and not completing:
        return AdmittedQueue(cluster, order)
    pending = [*map(cluster.jobs.__getitem__, order)]
    keys = [*map(access_key, pending)]
    job_by_key = dict(zip(keys, pending, strict=True))
    access_by_key = {key: allowed_partitions(cluster, job, restricted, groups_of) for key, job in job_by_key.items()}
    if not completing and all(access_by_key[key][0] == _requested_partitions(job) for key, job in job_by_key.items()):
        return AdmittedQueue(cluster, order)
    jobs, admitted_ids, updates = cluster.jobs.mutate(), [], []
    for job, (allowed, reason) in zip(pending, map(access_by_key.__getitem__, keys), strict=True):
        job_id, requested = job.id, _requested_partitions(job)
        if allowed and completing:
            allowed = without_completing(cluster, job, allowed, completing)
        elif not allowed and job.reason is not reason:
            updates.append(PendingUpdate(job_id, reason))
        if not allowed:
            continue
        admitted_ids.append(job_id)
        if len(allowed) < len(requested):
            jobs[job_id] = job.with_(spec=job.spec.with_(partitions=allowed))
    return AdmittedQueue(cluster.with_(jobs=jobs.finish()), tuple(admitted_ids), tuple(updates))


def restricted_partitions(cluster: Cluster) -> set[str]:
    """Return the names of the partitions that exclude some users, groups or accounts."""
    return {
        name for name, partition in cluster.partitions.items()
        if partition.root_only or partition.disable_root_jobs or partition.allow_groups is not None
        or (cluster.accounting.enforced and (partition.allow_accounts or partition.deny_accounts))
    }  # fmt: skip


def without_completing(
    cluster: Cluster, job: Job, allowed: tuple[str, ...], completing: frozenset[str]
) -> tuple[str, ...]:
    """Return the allowed partitions that the scheduler would try for a job, except the `completing` ones."""
    if len(allowed) == 1:
        return () if allowed[0] in completing else allowed
    # Completing partitions are excluded last, because a job left with one partition would be widened to its MinNodes.
    candidates = partitions_to_try(cluster, job.with_(spec=job.spec.with_(partitions=allowed)))
    return tuple(filterfalse(completing.__contains__, candidates))


def allowed_partitions(
    cluster: Cluster, job: Job, restricted: set[str], groups_of: GroupLookup
) -> tuple[tuple[str, ...], Reason]:
    """Return the requested partitions that a job may use, and the pending reason if there are none.

    `restricted` names the partitions that have access rules; the others are not checked.
    """
    user_allowed = tuple(
        name
        for name in _requested_partitions(job)
        if name not in restricted
        or not check_partition_access(cluster, cluster.partitions[name], job.spec.user_id, groups_of)
    )
    account_allowed = tuple(
        n
        for n in user_allowed
        if n not in restricted or partition_allows_account(cluster, job.spec, cluster.partitions[n])
    )
    return account_allowed, Reason.ACCOUNT_NOT_ALLOWED if user_allowed else Reason.PARTITION_CONFIG


def has_reservation_group_access(reservation: Reservation, user_id: int, groups_of: GroupLookup) -> bool:
    """Return whether a reservation's group list admits a user. An empty list does."""
    names = [group.removeprefix("-") for group in reservation.groups]
    return not names or access_list_allows(reservation.groups, groups_of(user_id).intersection(names))


def expand_reservation_groups(cluster: Cluster, user_ids: Iterable[int], groups_of: GroupLookup) -> Cluster:
    """Return the cluster with each reservation's groups replaced by the `user_ids` that they admit."""
    grouped = [reservation for reservation in cluster.reservations.values() if reservation.groups]
    candidates = sorted(set(user_ids)) if grouped else []
    for reservation in grouped:
        if uids := {str(uid): uid for uid in candidates if has_reservation_group_access(reservation, uid, groups_of)}:
            expanded = reservation.with_(groups=(), users=tuple(uids), uids=uids)
            cluster = cluster.with_(reservations=cluster.reservations.set(reservation.name, expanded))
    return cluster


def _requested_partitions(job: Job) -> tuple[str, ...]:
    """Return the partitions in a job's request, or its assigned partition if the request names none."""
    return job.spec.partitions or (job.partition,)
