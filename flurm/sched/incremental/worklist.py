"""A priority queue of job groups that await evaluation."""

from heapq import heapify, heappop, heappush
from typing import Any

from flurm.sched.cache.queue_entries import JobGroup, QueueEntry


class Worklist:
    """The next entry to evaluate in each of some groups, by rank."""

    def __init__(self) -> None:
        """Start empty."""
        self.next_entries: dict[JobGroup, QueueEntry] = {}
        self._heap: list[tuple[Any, int, JobGroup]] = []
        """(key, serial number, group). An item is obsolete if the group's next entry has another key."""
        self._serial = 0

    def put(self, group: JobGroup, entry: QueueEntry | None) -> None:
        """Set a group's next entry, or remove the group for None. Call this again if the entry's rank changes."""
        if entry is None:
            self.next_entries.pop(group, None)
            return
        self.next_entries[group] = entry
        self._serial += 1
        heappush(self._heap, (entry.key, self._serial, group))
        if len(self._heap) > 2 * len(self.next_entries) + 100:
            self._heap = [(entry.key, -n, group) for n, (group, entry) in enumerate(self.next_entries.items())]
            heapify(self._heap)

    def first(self) -> QueueEntry | None:
        """Return the best-ranked entry without removing it, or None."""
        while self._heap:
            key, _, group = self._heap[0]
            if (entry := self.next_entries.get(group)) is not None and entry.key == key:
                return entry
            heappop(self._heap)
        return None
