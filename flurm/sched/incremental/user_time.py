"""Each user's share of the scheduler's time.

An ordinary evaluation is free. The CPU time of a slow one is charged to the job's owner, whose credit refills at a
fixed rate. While it is used up, the owner's jobs are deferred: they keep their backfill reservations, but other users'
jobs no longer wait for their evaluation.
"""

import msgspec

from flurm.sched.cache.queue_entries import JobGroup

FREE_S, FREE_PER_NODE_S = 0.02, 1e-5
"""The time that any evaluation may take."""
MAX_CREDIT_S = 0.1
REFILL_RATE = 0.2
"""The seconds of credit that a user gains per second."""


class _Account(msgspec.Struct):
    solvent_s: float
    """The time from which the credit is positive."""
    deferred: dict[JobGroup, None] = {}
    charged: set[JobGroup] = set()
    """The groups that have had their turn while others were deferred."""
    is_turn_of_deferred: bool = False


class UserTime:
    """The credit and the deferred groups of the users who have recently been charged. Times are monotonic."""

    def __init__(self) -> None:
        """Start with full credit for everyone."""
        self._accounts: dict[int, _Account] = {}

    def charge(self, user_id: int, group: JobGroup, duration_s: float, node_count: int, now_s: float) -> None:
        """Charge a user for the evaluation of a member of `group`."""
        if (cost_s := duration_s - FREE_S - FREE_PER_NODE_S * node_count) <= 0:
            return
        full_s = now_s - MAX_CREDIT_S / REFILL_RATE
        account = self._accounts.setdefault(user_id, _Account(full_s))
        account.solvent_s = max(account.solvent_s, full_s) + cost_s / REFILL_RATE
        # The first jobs are planned again after most changes. They get every other turn, or later ones would get none.
        account.is_turn_of_deferred = not account.is_turn_of_deferred or group in account.charged
        account.charged.add(group)

    def defers(self, user_id: int, group: JobGroup, now_s: float) -> bool:
        """Return whether a group's evaluation must wait. If so, `due_groups` returns it later."""
        if (account := self._accounts.get(user_id)) is None:
            return False
        if now_s < account.solvent_s or (account.is_turn_of_deferred and self._others_wait(account, group)):
            account.deferred[group] = None
            return True
        account.deferred.pop(group, None)
        return False

    def _others_wait(self, account: _Account, group: JobGroup) -> bool:
        return group in account.charged and any(other not in account.charged for other in account.deferred)

    @property
    def due_s(self) -> float | None:
        """The earliest time at which a deferred group may be evaluated, or None if there is none."""
        return min((account.solvent_s for account in self._accounts.values() if account.deferred), default=None)

    def due_groups(self, now_s: float) -> list[JobGroup]:
        """Return the deferred groups of the users who have credit, and forget the users whose credit is full."""
        due: list[JobGroup] = []
        for user_id, account in [*self._accounts.items()]:
            if now_s < account.solvent_s:
                continue
            account.deferred = {group: None for group in account.deferred if group.members}
            due += account.deferred
            if account.charged.issuperset(account.deferred):
                account.charged.clear()
            if not account.deferred and now_s >= account.solvent_s + MAX_CREDIT_S / REFILL_RATE:
                del self._accounts[user_id]
        return due
