"""The entries of the scheduler's queue, and groups of equivalent entries.

An entry refers to its group by key, so that no reference cycle keeps a discarded queue alive.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Hashable
from itertools import filterfalse
from operator import attrgetter
from typing import Any

import msgspec

from flurm.core.records.jobs import Job
from flurm.sched.results import PendingReason

RANK = attrgetter("key")
_MAX_SINGLE_MOVES = 64
"""More entries than this are added or removed in bulk, because each single move may shift the whole list."""


class QueueEntry(msgspec.Struct, gc=False, eq=False):
    """One place of a ready job in the queue. A job has an entry for each of its options (`ranking`)."""

    key: Any
    """The rank, lowest first: a `SortKey` in the standard order, and a position in any other."""
    job: Job
    group_key: Hashable
    reason: PendingReason | None = None
    """The entry's own pending reason, or None if that of its group applies."""
    is_starting: bool = False
    """Whether its last evaluation decided to start it, or to preempt or stage in for it."""
    sweep_number: int = 0
    """The last backfill sweep that evaluated it."""
    lacks_reservation: bool = False
    """Whether it is entitled to a backfill reservation that has not been made yet."""


class JobGroup(msgspec.Struct, gc=False, eq=False):
    """Entries with the same request, user, account, QOS and partitions, in queue order.

    Once a member can neither start nor get a backfill reservation, no later member can, so they are not evaluated.
    """

    qos: str | None
    partitions: tuple[str, ...]
    members: list[QueueEntry] = []
    reason: PendingReason | None = None
    """The pending reason of the members that have none of their own."""
    evaluated: dict[QueueEntry, None] = {}
    """The members that hold results of their own, as an ordered set."""

    def member_after(self, entry: QueueEntry, *, skip_planned: bool = False) -> QueueEntry | None:
        """Return the next member, or None. `skip_planned` passes over those that wait for a reason of their own."""
        members = self.members
        for index in range(bisect_right(members, entry.key, key=RANK), len(members)):
            member = members[index]
            if not skip_planned or member.reason is None or member.is_starting or member.lacks_reservation:
                return member
        return None


def insert_entries(entries: list[QueueEntry], added: Collection[QueueEntry]) -> None:
    """Add entries to a list that is sorted by rank."""
    if not entries or len(added) > _MAX_SINGLE_MOVES:
        entries += added
        entries.sort(key=RANK)
    else:
        for entry in added:
            insort(entries, entry, key=RANK)


def remove_entries(entries: list[QueueEntry], removed: Collection[QueueEntry]) -> None:
    """Remove entries from a list that is sorted by rank and contains them."""
    if len(removed) > _MAX_SINGLE_MOVES:
        entries[:] = filterfalse({*removed}.__contains__, entries)
    else:
        for entry in removed:
            del entries[entries.index(entry, bisect_left(entries, entry.key, key=RANK))]
