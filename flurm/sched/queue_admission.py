"""Incremental partition access checks for the scheduler, which asks for them on every event.

`partition_access.admit_queue` defines the result. Here, pending jobs are grouped by the fields that determine their
access. A job is examined again only if its record, the access of its group or its federation lock changes.

The planner compares states by identity, so unchanged records and tables stay the same objects from call to call.
"""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from immutables import Map

from flurm.core.commands import PendingUpdate
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import Reservation
from flurm.core.records.state_diff import changed_jobs
from flurm.sched import partition_access as access
from flurm.sched.partition_access import AdmittedQueue, GroupLookup
from flurm.sched.queue import StandardOrder

_Memberships = dict[tuple[int, tuple[str, ...]], frozenset[str]]
"""For a uid and a list of Unix group names, the names of the groups that the user is in."""


class _RecordedGroups(NamedTuple):
    """A user's Unix groups. Each answer is kept in `memberships`, so that a later change can be detected."""

    uid: int
    groups_of: GroupLookup
    memberships: _Memberships

    def intersection(self, names: Iterable[str], /) -> frozenset[str]:
        """Return the groups in `names` that the user belongs to."""
        key = self.uid, tuple(names)
        if key not in self.memberships:
            self.memberships[key] = self.groups_of(self.uid).intersection(key[1])
        return self.memberships[key]


@dataclass(slots=True)
class _AccessGroup:
    """Pending jobs that may use the same partitions, and their pending reason if there are none."""

    allowed: tuple[str, ...]
    reason: Reason
    job_ids: set[int] = field(default_factory=set)


class QueueAdmission:
    """The incremental form of `admit_queue` and `completing_partitions`, for successive states of a cluster."""

    def __init__(self) -> None:
        """Start without a previous state. The first call examines every job."""
        self._index: _AdmissionIndex | None = None
        self._completing: tuple[Cluster, list[int]] | None = None

    def admit(
        self,
        cluster: Cluster,
        order: StandardOrder,
        groups_of: GroupLookup,
        completing: frozenset[str] = frozenset(),
        now_s: int | None = None,
    ) -> AdmittedQueue:
        """Remove jobs from the queue that partition access, CompleteWait or federation rules block.

        Unlike in `admit_queue`, a reservation for groups also lists members whose jobs are not, or no longer, in
        `order`. With `now_s`, Unix groups are checked for changes once a second instead of on every call.
        """
        index, self._index = self._index, None  # An exception must not leave a partly updated index behind.
        if cluster.federation is not None and not cluster.federation.local_member.starts_jobs:
            return AdmittedQueue(cluster, order.without(order))
        has_rules = completing or self._completing or cluster.federation or access.restricted_partitions(cluster)
        if not has_rules and not any(reservation.groups for reservation in cluster.reservations.values()):
            return AdmittedQueue(cluster, order)
        index = index or _AdmissionIndex(groups_of)
        admitted = index.advance(cluster, order, groups_of, completing, now_s)
        self._index = index
        return admitted

    def completing_partitions(self, cluster: Cluster, now_s: int, wait_s: int) -> frozenset[str]:
        """Return the partitions with a job that ended within the last `wait_s` and is still completing."""
        previous, self._completing = self._completing, None
        if not wait_s:
            return frozenset()
        candidates = {*previous[1], *changed_jobs(previous[0], cluster)} if previous else cluster.active
        job_ids = [job_id for job_id in candidates if job_id in cluster.active and cluster.jobs[job_id].is_completing]
        self._completing = cluster, job_ids
        return access.completing_partitions(cluster, now_s, wait_s, job_ids)


class _AdmissionIndex:
    """The outcome of the access checks for every pending job of one state."""

    def __init__(self, groups_of: GroupLookup) -> None:
        """Start with an empty cluster."""
        self._cluster = self._view = Cluster()
        """The last state, as it was given and as the planner got it."""
        self._groups_of, self._completing = groups_of, frozenset[str]()
        self._restricted: set[str] = set()
        self._memberships: _Memberships = {}
        self._checked_s: int | None = None
        self._groups: dict[Hashable, _AccessGroup] = {}
        self._user_ids: set[int] = set()
        """The users who have had a pending job since the rules last changed."""
        self._blocked: set[int] = set()
        self._new_reasons: dict[int, Reason] = {}
        self._narrowed: dict[int, Job] = {}
        self._narrowed_in_view: set[int] = set()
        self._orders: tuple[StandardOrder, StandardOrder] | None = None
        """The last order with and without the blocked jobs, until those change."""

    def advance(
        self,
        cluster: Cluster,
        order: StandardOrder,
        groups_of: GroupLookup,
        completing: frozenset[str],
        now_s: int | None,
    ) -> AdmittedQueue:
        """Update the index to a new state and return its admitted queue."""
        before, self._cluster, self._groups_of = self._cluster, cluster, groups_of
        self._restricted, user_count = access.restricted_partitions(cluster), len(self._user_ids)
        stale = set(changed_jobs(before, cluster) if before.jobs else cluster.jobs)
        self._regroup(before, stale)
        if has_new_rules := _rules_of(before) != _rules_of(cluster) or self._have_memberships_changed(now_s):
            stale |= self._recheck_groups()
        if completing != self._completing or (completing and has_new_rules):
            stale |= self._set_completing(completing)
        stale.update(_jobs_with_changed_locks(before, cluster))
        for job_id in stale:
            self._check_job(job_id)
        reservations = self._view.reservations
        if has_new_rules or len(self._user_ids) != user_count or cluster.reservations is not before.reservations:
            reservations = self._expand_reservations()
        jobs = self._narrowed_jobs(order, stale)
        if jobs is cluster.jobs and reservations is cluster.reservations:
            self._view = cluster
        elif cluster is not before or jobs is not self._view.jobs or reservations is not self._view.reservations:
            self._view = cluster.with_(jobs=jobs, reservations=reservations)
        return AdmittedQueue(self._view, self._without_blocked(order), self._pending_updates(order))

    def _recorded_groups_of(self, uid: int) -> _RecordedGroups:
        """Return a user's Unix groups, which are watched for changes from now on."""
        return _RecordedGroups(uid, self._groups_of, self._memberships)

    def _have_memberships_changed(self, now_s: int | None) -> bool:
        """Return whether the host now answers any of the group lookups differently."""
        if now_s is not None and now_s == self._checked_s:
            return False
        self._checked_s = now_s
        return any(self._groups_of(uid).intersection(names) != old for (uid, names), old in self._memberships.items())

    def _access_of(self, job: Job) -> tuple[tuple[str, ...], Reason]:
        """Return the requested partitions that a job may use, and the pending reason if there are none."""
        return access.allowed_partitions(self._cluster, job, self._restricted, self._recorded_groups_of)

    def _regroup(self, before: Cluster, job_ids: Iterable[int]) -> None:
        """Move the changed jobs to their current access groups."""
        cluster, groups = self._cluster, self._groups
        for job_id in job_ids:
            old = access.access_key(before.jobs[job_id]) if job_id in before.pending else None
            new = access.access_key(cluster.jobs[job_id]) if job_id in cluster.pending else None
            if old == new:
                continue
            if old is not None:
                groups[old].job_ids.remove(job_id)
                if not groups[old].job_ids:
                    del groups[old]
            if new is not None:
                if new not in groups:
                    groups[new] = _AccessGroup(*self._access_of(cluster.jobs[job_id]))
                    self._user_ids.add(cluster.jobs[job_id].spec.user_id)
                groups[new].job_ids.add(job_id)

    def _recheck_groups(self) -> set[int]:
        """Check one job of each access group again, and return the IDs of all jobs whose access changed."""
        self._memberships, self._user_ids, job_ids = {}, set(), set[int]()
        for group in self._groups.values():
            job = self._cluster.jobs[next(iter(group.job_ids))]
            self._user_ids.add(job.spec.user_id)
            if (outcome := self._access_of(job)) != (group.allowed, group.reason):
                group.allowed, group.reason = outcome
                job_ids |= group.job_ids
        return job_ids

    def _set_completing(self, completing: frozenset[str]) -> set[int]:
        """Store the partitions that CompleteWait delays, and return the IDs of the jobs that this may affect."""
        toggled, self._completing = completing ^ self._completing, completing
        groups = (g for g in self._groups.values() if len(g.allowed) > 1 or not toggled.isdisjoint(g.allowed))
        return {job_id for group in groups for job_id in group.job_ids}

    def _check_job(self, job_id: int) -> None:
        """Record whether a job is blocked, needs a new pending reason or may use only some of its partitions."""
        previous, is_blocked = self._narrowed.pop(job_id, None), False
        self._new_reasons.pop(job_id, None)
        if job_id in self._cluster.pending:
            job = self._cluster.jobs[job_id]
            allowed, reason = self._usable_partitions(job)
            if reason is not job.reason:
                self._new_reasons[job_id] = reason
            if 0 < len(allowed) < len(job.spec.partitions):
                self._narrowed[job_id] = _narrow(job, allowed, previous)
            is_blocked = not allowed
        if is_blocked != (job_id in self._blocked):
            self._blocked ^= {job_id}
            self._orders = None

    def _usable_partitions(self, job: Job) -> tuple[tuple[str, ...], Reason]:
        """Return the partitions in which a pending job may start now, and the reason that it should show."""
        if job.federation and self._cluster.federation is not None:
            from flurm.core.federation.rules import is_lock_unavailable

            if is_lock_unavailable(self._cluster, job):
                return (), Reason.FED_JOB_LOCK
        group = self._groups[access.access_key(job)]
        if group.allowed and self._completing:
            return access.without_completing(self._cluster, job, group.allowed, self._completing), job.reason
        return group.allowed, job.reason if group.allowed else group.reason

    def _expand_reservations(self) -> Map[str, Reservation]:
        """Return the reservations with users in place of groups, as the previous table if it is equal."""
        table = access.expand_reservation_groups(self._cluster, self._user_ids, self._recorded_groups_of).reservations
        previous = self._view.reservations
        return previous if table is not self._cluster.reservations and table == previous else table

    def _narrowed_jobs(self, order: StandardOrder, stale: set[int]) -> Map[int, Job]:
        """Return the job table with the narrowed records of queued jobs, derived from the previous one."""
        jobs, previous = self._cluster.jobs, self._narrowed_in_view
        current = self._narrowed_in_view = self._narrowed.keys() & order if self._narrowed else set()
        if not current:
            return jobs
        table, job_ids = (self._view.jobs, stale | (current ^ previous)) if previous else (jobs, current)
        for job_id in job_ids:
            job = self._narrowed[job_id] if job_id in current else jobs.get(job_id)
            if job is not table.get(job_id):
                table = table.delete(job_id) if job is None else table.set(job_id, job)
        return table

    def _without_blocked(self, order: StandardOrder) -> StandardOrder:
        """Return the order without the blocked jobs, as the previous object if neither has changed."""
        if self._orders is None or self._orders[0] is not order:
            self._orders = order, order.without(self._blocked)
        return self._orders[1]

    def _pending_updates(self, order: StandardOrder) -> tuple[PendingUpdate, ...]:
        """Return the new pending reasons of blocked jobs in queue order, with federation locks last."""
        reasons = self._new_reasons
        job_ids = filter(reasons.__contains__, order if reasons else ())
        updates = (PendingUpdate(job_id, reasons[job_id]) for job_id in job_ids)
        return tuple(sorted(updates, key=lambda update: update.reason is Reason.FED_JOB_LOCK))


def _rules_of(cluster: Cluster) -> tuple[object, ...]:
    """Return the parts of the state, other than the jobs, that determine partition access."""
    return cluster.partitions, cluster.settings, cluster.accounting, cluster.registry


def _jobs_with_changed_locks(before: Cluster, after: Cluster) -> Iterable[int]:
    """Return the IDs of jobs whose federation lock may have changed although their record has not."""
    if before.federation != after.federation or _late_siblings(before) != _late_siblings(after):
        return after.pending
    return () if before.lock_requests is after.lock_requests else (*before.lock_requests, *after.lock_requests)


def _late_siblings(cluster: Cluster) -> set[int]:
    """Return the IDs of the federation siblings whose replies are overdue."""
    return {sibling for sibling, channel in cluster.sibling_channels.items() if channel.is_late}


def _narrow(job: Job, partitions: tuple[str, ...], previous: Job | None) -> Job:
    """Return a job that requests only `partitions`, reusing `previous` or its request where they are equal."""
    spec = job.spec.with_(partitions=partitions)
    if previous is None:
        return job.with_(spec=spec)
    narrowed = job.with_(spec=previous.spec if spec == previous.spec else spec)
    return previous if narrowed == previous else narrowed
