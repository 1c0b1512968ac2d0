"""The leader's table of the leases that it has granted, and the decisions that follow from it.

The table is not replicated, so a renewal costs no log entry. A new leader assumes instead that every lease in the state
was granted at the moment at which it created its table. Times are readings of the leader's monotonic clock.
"""

from collections.abc import Collection, Mapping
from math import inf
from typing import NamedTuple

import msgspec

from flurm.core import commands as c
from flurm.core.fencing.leases import Entitlement, entitlement_of, find_lease
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import RunLease

MAX_CLOCK_DRIFT = 0.1
"""The fraction by which a controller's clock may run faster than a node's."""
FREEZE_MARGIN_S = 1.0
"""The time that a node may need to stop a run's processes after its lease has expired."""
MAX_CHECK_GAP_S = 3.0
"""A longer gap between two checks means that the leader was stalled, and nodes may have been unable to renew."""


def expiry_wait_s(duration_s: int) -> float:
    """Return how long after a grant the leader can be sure that the node has frozen the run."""
    return duration_s * (1 + MAX_CLOCK_DRIFT) + FREEZE_MARGIN_S


class Holding(msgspec.Struct):
    """The leader's record of the lease of one run on one node."""

    heard_s: float
    """When the node last renewed, or else when it was first expected to."""
    holder: str = ""
    granted_s: float = -inf
    """The time of the last grant to `holder`, unless it has released the lease."""
    others_granted_s: float = -inf
    """The latest time at which another host with this node name may have been granted the lease."""
    frozen_s: int = 0


class LeaseWork(NamedTuple):
    """The result of a check of all leases."""

    commands: list[c.AnyCommand]
    prompts: set[str]
    """The nodes to ask for a renewal now."""
    maybe_frozen: set[int]
    """The jobs whose time limits must wait, because they may have frozen time that is not credited yet."""


class GrantTable:
    """The grants of one leader in one Raft term."""

    def __init__(self, cluster: Cluster, monotonic_s: float) -> None:
        """Start a table in which all of the cluster's leases count as granted just now."""
        self._created_s = self._checked_s = self._serving_since_s = monotonic_s
        self._holdings = {
            lease.id: {name: Holding(monotonic_s, others_granted_s=monotonic_s) for name in lease.nodes}
            for lease in cluster.leases.values()
        }

    def renew(
        self, cluster: Cluster, name: str, holder: str, frozen_s: Mapping[str, int], monotonic_s: float
    ) -> list[tuple[RunLease, Entitlement]]:
        """Record and return the leases that the node `name` gets.

        `cluster` must contain everything that was committed before the node sent its request.
        """
        grants: list[tuple[RunLease, Entitlement]] = []
        for lease in filter(None, map(cluster.leases.get, cluster.nodes[name].jobs if name in cluster.nodes else ())):
            holding = self._holdings_of(lease, monotonic_s)[name]
            holding.heard_s = monotonic_s
            if (entitlement := entitlement_of(cluster, lease, name)) is Entitlement.NONE:
                continue
            if holding.holder != holder:
                holding.others_granted_s = max(holding.others_granted_s, holding.granted_s)
            holding.holder, holding.granted_s = holder, monotonic_s
            holding.frozen_s = max(holding.frozen_s, frozen_s.get(lease.id, 0))
            grants.append((lease, entitlement))
        return grants

    def release(self, cluster: Cluster, name: str, holder: str, lease_ids: Collection[str]) -> None:
        """Record that a node has no process left of runs whose leases it knows to be revoked."""
        for lease in filter(None, (find_lease(cluster, lease_id) for lease_id in lease_ids)):
            holding = self._holdings.get(lease.id, {}).get(name)
            if holding and holding.holder == holder and entitlement_of(cluster, lease, name) is Entitlement.NONE:
                holding.granted_s = -inf

    def check(self, cluster: Cluster, monotonic_s: float, now_s: int) -> LeaseWork:
        """Find the leases that have expired, can be closed or have frozen time. Call this once a second."""
        if cluster.lease_hold_s or monotonic_s - self._checked_s > MAX_CHECK_GAP_S:
            self._serving_since_s = monotonic_s
        self._checked_s = monotonic_s
        work = LeaseWork([], set(), set())
        if cluster.lease_hold_s:
            work.maybe_frozen.update(cluster.leases)
            hold_s = max(cluster.lease_hold_s, cluster.settings.fence_lease_s)
            if monotonic_s >= self._created_s + expiry_wait_s(hold_s):
                work.commands.append(c.EndLeaseHold(now_s=now_s))
            return work
        self._holdings = {lease.id: self._holdings_of(lease, monotonic_s) for lease in cluster.leases.values()}
        for lease in cluster.leases.values():
            self._check_lease(cluster, lease, now_s, work)
        return work

    def _check_lease(self, cluster: Cluster, lease: RunLease, now_s: int, work: LeaseWork) -> None:
        """Add the commands and prompts for one lease to `work`."""
        holdings, job, monotonic_s = self._holdings[lease.id], cluster.jobs.get(lease.job_id), self._checked_s
        if job is not None and job.launch == "prolog":  # Its nodes may still be powering up.
            for holding in holdings.values():
                holding.heard_s = monotonic_s
            return
        expired_until_s = monotonic_s - expiry_wait_s(lease.duration_s)
        silent, is_held, frozen_s = [], False, 0
        for name, holding in holdings.items():
            if name in cluster.nodes and lease.job_id in cluster.nodes[name].jobs:
                is_held, frozen_s = True, max(frozen_s, holding.frozen_s)
                if max(holding.heard_s, self._serving_since_s) <= expired_until_s:
                    silent.append(name)
                if monotonic_s - holding.granted_s > lease.duration_s / 2:
                    work.prompts.add(name)
                    work.maybe_frozen.add(lease.job_id)
            elif holding.granted_s > expired_until_s:
                is_held = True
                work.prompts.add(name)
            elif holding.others_granted_s > expired_until_s:
                is_held = True
        if frozen_s > lease.frozen_s:
            work.maybe_frozen.add(lease.job_id)
            work.commands.append(c.CreditFrozenTime(lease.id, frozen_s, now_s=now_s))
        if silent:
            work.commands.append(c.LeaseExpired(lease.id, tuple(silent), now_s=now_s))
        if not is_held:
            work.commands.append(c.CloseLease(lease.id, now_s=now_s))

    def _holdings_of(self, lease: RunLease, monotonic_s: float) -> dict[str, Holding]:
        """Return a lease's holdings by node. A lease that is new to the table was opened under this leader."""
        if lease.id not in self._holdings:
            self._holdings[lease.id] = {name: Holding(monotonic_s) for name in lease.nodes}
        return self._holdings[lease.id]
