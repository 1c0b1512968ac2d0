"""The backfill reservations of the blocked jobs, and the counters behind the bf_* limits, ordered by rank.

A job is affected only by what the jobs ahead of it hold. The table can therefore outlive a cycle: a later cycle may
evaluate any entry again, without evaluating those ahead of it.
"""

from bisect import bisect_right
from collections.abc import Hashable
from functools import reduce
from operator import or_

import msgspec

from flurm.sched.cache.queue_entries import RANK, QueueEntry, insert_entries, remove_entries
from flurm.sched.license_timeline import LicenseUse
from flurm.sched.timeline import BackfillReservation

Queue = tuple[str, str | None]
"""A partition and an advance reservation. The jobs of one such pair block each other."""
HOLDERS = "holders"
"""The counter of the entries that block a queue or have reservations."""
UNPLANNED = "unplanned"
"""The counter of the entries that are entitled to a reservation that has not been made yet."""


class Claim(msgspec.Struct, gc=False):
    """The reservations, blocked queues and limit counts by which a blocked entry restricts later entries."""

    generation: int = 0
    """The table's generation when its reservations were last searched for."""
    counters: tuple[Hashable, ...] = ()
    blocked_queues: tuple[Queue, ...] = ()
    """The queues in which it is the first blocked job."""
    blocked_nodes: int = 0
    reservations: tuple[BackfillReservation, ...] = ()
    searches: tuple[tuple[Queue, BackfillReservation | None], ...] = ()
    """The result of each search for a start time."""
    licenses: tuple[LicenseUse, ...] = ()
    unplanned_nodes: int = 0
    """The mask of the nodes on which its missing reservations could be made."""

    @property
    def nodes(self) -> int:
        """The mask of the nodes on which the claim can keep other jobs from starting."""
        return reduce(or_, (reservation.nodes for reservation in self.reservations), self.blocked_nodes)


class BackfillTable:
    """The claims of all blocked entries. Each counter is a list of entries in queue order."""

    def __init__(self) -> None:
        """Start with no claims."""
        self.claims: dict[QueueEntry, Claim] = {}
        self.backfilled_jobs = 0
        """The number of jobs started by backfill since the last sweep began."""
        self.generation = 0
        """Increases whenever a job may be able to start earlier than planned."""
        self._counters: dict[Hashable, list[QueueEntry]] = {}

    def entries_in(self, counter: Hashable) -> list[QueueEntry]:
        """Return the entries that a counter counts. The caller must not modify the list."""
        return self._counters.get(counter, [])

    def reserved_on(self, nodes: int) -> list[QueueEntry]:
        """Return the entries that have a reservation on any node of a mask."""
        holders = self.entries_in(HOLDERS) if nodes else ()
        return [entry for entry in holders if any(each.nodes & nodes for each in self.claims[entry].reservations)]

    def count_ahead(self, counter: Hashable, entry: QueueEntry) -> int:
        """Return a counter's value for the entries up to this one."""
        return bisect_right(self._counters.get(counter, ()), entry.key, key=RANK)

    def add(self, entry: QueueEntry, claim: Claim) -> None:
        """Record the claim of an entry that has none."""
        self.claims[entry] = claim
        for counter in claim.counters:
            insert_entries(self._counters.setdefault(counter, []), (entry,))

    def remove(self, entry: QueueEntry) -> Claim | None:
        """Remove and return an entry's claim, if it has one."""
        claim = self.claims.pop(entry, None)
        for counter in claim.counters if claim else ():
            remove_entries(self._counters[counter], (entry,))
            if not self._counters[counter]:
                del self._counters[counter]
        return claim

    def sort(self) -> None:
        """Restore the queue order after ranks have changed."""
        for entries in self._counters.values():
            entries.sort(key=RANK)
