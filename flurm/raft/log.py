"""The in-memory part of the Raft log: the contiguous entries after a base.

The base is the last entry that was released, either to a snapshot or after being committed and applied. Only its index
and term are kept. Older entries exist only in storage.
"""

from collections.abc import Iterable

from flurm.raft.records import Entry


class LogView:
    """The Raft log entries from ``base_index + 1`` to ``last_index``, held in memory."""

    def __init__(self, base_index: int = 0, base_term: int = 0, entries: Iterable[Entry] = ()) -> None:
        """Hold the Raft log ``entries`` that directly follow the entry (``base_index``, ``base_term``)."""
        self._base_index = base_index
        self._base_term = base_term
        self._entries: list[Entry] = []
        for entry in entries:
            self.append(entry)

    @property
    def base_index(self) -> int:
        """The index of the last entry that was released from memory."""
        return self._base_index

    @property
    def last_index(self) -> int:
        """Index of the newest entry."""
        return self._base_index + len(self._entries)

    @property
    def last_term(self) -> int:
        """Term of the newest entry."""
        return self._entries[-1].term if self._entries else self._base_term

    def term_at(self, index: int) -> int | None:
        """Return the term of the Raft log entry at ``index``, or None if it is not in memory.

        The term of the last entry released from memory is still known.
        """
        if index == self._base_index:
            return self._base_term
        if self._base_index < index <= self.last_index:
            return self._entries[index - self._base_index - 1].term
        return None

    def slice(self, first: int, last: int) -> tuple[Entry, ...]:
        """Return the entries from ``first`` to ``last`` inclusive, which must all be in memory."""
        assert self._base_index < first and last <= self.last_index, (first, last, self._base_index, self.last_index)
        return tuple(self._entries[first - self._base_index - 1 : last - self._base_index])

    def batch(self, first: int, max_entries: int, max_bytes: int) -> tuple[Entry, ...]:
        """Return the entries from ``first`` that fit the limits, and always at least one if any exists."""
        start = first - self._base_index - 1
        assert start >= 0, (first, self._base_index)
        stop, size = start, 0
        while stop < len(self._entries) and stop - start < max_entries:
            size += len(self._entries[stop].payload)
            if size > max_bytes and stop > start:
                break
            stop += 1
        return tuple(self._entries[start:stop])

    def find_match_hint(self, index: int, term: int) -> int:
        """Return the highest Raft log index up to ``index`` whose term is at most ``term``.

        If memory has no such entry, return the index of the last entry released from memory.
        """
        index = min(index, self.last_index)
        while index > self._base_index and self._entries[index - self._base_index - 1].term > term:
            index -= 1
        return max(index, self._base_index)

    def append(self, entry: Entry) -> None:
        """Add ``entry`` at the end; its index must be the next one and its term no smaller than the last."""
        assert entry.index == self.last_index + 1, f"Raft log entry {entry.index} does not follow {self.last_index}"
        assert entry.term >= self.last_term, (
            f"Raft log terms must not decrease: entry {entry.index}: term {entry.term} after {self.last_term}"
        )
        self._entries.append(entry)

    def truncate_after(self, index: int) -> None:
        """Discard the entries after ``index``."""
        assert index >= self._base_index, (
            f"cannot truncate the Raft log at entry {index}, which was already released from memory (base "
            f"{self._base_index})"
        )
        del self._entries[index - self._base_index :]

    def release(self, upto: int) -> None:
        """Release the Raft log entries up to ``upto`` from memory, keeping that entry's index and term."""
        term = self.term_at(upto)
        assert term is not None, f"Raft log entry {upto} is not in memory"
        del self._entries[: upto - self._base_index]
        self._base_index, self._base_term = upto, term
