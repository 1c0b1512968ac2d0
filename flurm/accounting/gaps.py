"""Decides how a controller fills a gap in the accounting history.

Every controller derives accounting records from the log entries that it applies. It has a gap when the database or
accounting daemon lacks entries for which it has no records, typically because it installed a snapshot. The other
controllers have either delivered those records or still hold them in their queues.

Records must be delivered in log order, so skipping entries is final. Entries count as lost only after every member
has answered and none has them.
"""

from collections.abc import Collection, Mapping

import msgspec

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.outbox import EventBatch


class GapInventory(msgspec.Struct, frozen=True):
    """One controller's report of which missing accounting records it can supply to another."""

    delivered_index: int = 0
    """The log index up to which its records have reached the database or daemon."""
    queued: EventBatch | None = None
    """Its earliest queued batch within the gap."""
    is_final: bool = True
    """False if it may have more later, because it is behind in the log or cannot read its store."""


class DeliveredRange(msgspec.Struct, frozen=True):
    """A finding that controller `member` has delivered accounting records up to Raft index `upto`.

    They have left its queue for its database or accounting daemon.
    """

    member: str
    upto: int


class LostRange(msgspec.Struct, frozen=True):
    """A finding that no controller has the missing accounting records up to Raft index `upto`."""

    upto: int


def choose_gap_source(
    after: int, upto: int, members: Collection[str], inventories: Mapping[str, GapInventory]
) -> EventBatch | DeliveredRange | LostRange:
    """Decide where to get the first missing accounting records of Raft log entries `(after, upto]`.

    `inventories` holds the replies received so far from the controllers in `members`. Raises
    `AccountingUnavailableError` if a member that has not given a final reply could still have those records.
    """
    batches = [inventory.queued for inventory in inventories.values() if inventory.queued]
    if adjacent := [batch for batch in batches if batch.after <= after]:
        return max(adjacent, key=lambda batch: batch.upto)
    end = min((batch.after for batch in batches), default=upto)
    index, member = max(((inventory.delivered_index, name) for name, inventory in inventories.items()), default=(0, ""))
    if index > after:
        return DeliveredRange(member, min(index, end))
    if awaited := [name for name in members if name not in inventories or not inventories[name].is_final]:
        raise AccountingUnavailableError(
            f"the accounting records of log entries {after + 1} to {end} may exist only on {' or '.join(awaited)}: "
            "start or repair that controller, or give the records up with `flurm cluster remove`"
        )
    return LostRange(end)
