"""The lease manager's service for the leases of fenced runs (`flurm.core.fencing`)."""

from flurm.controller import messages as m
from flurm.controller.published import Published
from flurm.core.fencing.grants import MAX_CHECK_GAP_S, GrantTable, LeaseWork
from flurm.core.fencing.leases import Entitlement
from flurm.core.records.cluster import Cluster
from protocol.leases import LeaseGrant, LeaseReply


class LeaseService:
    """The leader's grant table, which starts afresh in each Raft term and after a restart of its actor."""

    def __init__(self) -> None:
        """Start without a table."""
        self._table: GrantTable | None = None
        self._term = self._checked_s = self._unsure_until_s = 0

    def renew(self, call: m.RenewLeases, published: Published, monotonic_s: float) -> LeaseReply | None:
        """Answer a node's request, or return None if the node must ask again later."""
        applied, request = published.applied, call.request
        cluster = applied.cluster
        if not published.is_active_leader or applied.index < call.read_index or cluster.lease_hold_s:
            return None
        table = self._table_for(cluster, applied.term, monotonic_s)
        table.release(cluster, request.node, request.holder, request.released)
        grants = table.renew(cluster, request.node, request.holder, request.frozen_s, monotonic_s)
        # A long freeze is credited first. Otherwise a step that starts right after the thaw could be overdue.
        if any(
            request.frozen_s.get(lease.id, 0) > lease.frozen_s + lease.duration_s + MAX_CHECK_GAP_S
            for lease, _ in grants
        ):
            return None
        return LeaseReply(
            {lease.id: LeaseGrant(lease.duration_s, kind is Entitlement.ENDING) for lease, kind in grants}
        )

    def check(self, published: Published, monotonic_s: float, now_s: int) -> LeaseWork:
        """Return the work that is due for the cluster's leases."""
        applied = published.applied
        leases = applied.cluster.leases
        if not published.is_active_leader:
            return LeaseWork([], set(), set(leases))
        work = self._table_for(applied.cluster, applied.term, monotonic_s).check(applied.cluster, monotonic_s, now_s)
        # The monotonic clock stands still while this host is suspended, so old renewals look recent afterwards.
        if abs(now_s - self._checked_s) > MAX_CHECK_GAP_S:
            self._unsure_until_s = now_s + max((lease.duration_s for lease in leases.values()), default=0)
        self._checked_s = now_s
        if now_s < self._unsure_until_s:
            work.maybe_frozen.update(leases)
        return work

    def _table_for(self, cluster: Cluster, term: int, monotonic_s: float) -> GrantTable:
        if self._table is None or term != self._term:
            self._table, self._term = GrantTable(cluster, monotonic_s), term
        return self._table
