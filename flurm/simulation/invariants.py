"""Checks of the Raft safety properties (Raft paper, figure 3).

`History` observes each member from outside and compares its actions with all earlier ones. The checks follow the paper
and are independent of the implementation. For example, majorities are recounted from the contents of the disks.
"""

import bisect
import zlib
from collections.abc import Callable, Collection

from flurm.raft.records import Configuration, Entry


class InvariantViolationError(Exception):
    """A Raft safety or liveness property was violated."""


class History:
    """A simulated Raft cluster's record of leaders and log entries, used to check safety properties."""

    def __init__(self) -> None:
        """Start an empty record of a simulated Raft cluster's leaders and appended and committed entries."""
        self.leaders: dict[int, str] = {}
        self.entries: dict[tuple[int, int], tuple[int, bytes]] = {}
        self.committed: list[Entry] = []
        self.commit_terms: list[int] = []
        """For each committed entry, the term of the leader that committed it. The values never decrease."""
        self.digests: list[int] = [0]
        self.acknowledged: dict[int, bytes] = {}

    @property
    def commit_index(self) -> int:
        """The highest index that any member has committed."""
        return len(self.committed)

    def record_leader(self, member: str, term: int, term_at: Callable[[int], int | None], base_index: int) -> None:
        """Record an election, and check election safety and leader completeness.

        A term has at most one leader, whose log must contain every entry committed in earlier terms.
        """
        if term in self.leaders:
            raise InvariantViolationError(f"two leaders in term {term}: {member} and {self.leaders[term]}")
        self.leaders[term] = member
        index = bisect.bisect_left(self.commit_terms, term)
        if index > base_index and term_at(index) != self.committed[index - 1].term:
            raise InvariantViolationError(
                f"{member} is leader in term {term} without entry {index}, which was committed in term "
                f"{self.commit_terms[index - 1]}"
            )

    def record_append(self, member: str, entries: tuple[Entry, ...], previous_term: int) -> None:
        """Record appended entries, and check that index and term identify an entry and its log prefix."""
        for entry in entries:
            recorded = self.entries.setdefault((entry.index, entry.term), (previous_term, entry.payload))
            if recorded != (previous_term, entry.payload):
                raise InvariantViolationError(
                    f"log mismatch: entry {entry.index} of term {entry.term} on {member} differs from the other members"
                )
            previous_term = entry.term

    def discard_entries(self, after_index: int, term: int) -> None:
        """Forget the entries of `term` after `after_index`, which a sole member failed to write to disk."""
        index = after_index + 1
        while self.entries.pop((index, term), None) is not None:
            index += 1

    def record_commit(self, member: str, term: int, entries: tuple[Entry, ...]) -> None:
        """Record committed entries, and check that all members commit the same entry at each index."""
        for entry in entries:
            if entry.index <= self.commit_index:
                agreed = self.committed[entry.index - 1]
                if (agreed.term, agreed.payload) != (entry.term, entry.payload):
                    raise InvariantViolationError(
                        f"{member} commits entry {entry.index} of term {entry.term}, but other members "
                        f"committed it with term {agreed.term}"
                    )
            elif entry.index == self.commit_index + 1:
                self.committed.append(entry)
                self.commit_terms.append(term)
                self.digests.append(zlib.crc32(entry.payload, self.digests[-1]))
            else:
                raise InvariantViolationError(
                    f"{member} commits entry {entry.index}, but no member has committed entry {self.commit_index + 1}"
                )

    def digest(self, index: int) -> int:
        """Return the checksum that represents the state machine after entry `index`."""
        return self.digests[index]


def check_commit_durable(entry: Entry, configuration: Configuration, stored_on: Collection[str]) -> None:
    """Check that a committed entry is on the disks of a majority of the voters.

    A joint configuration needs a majority of both voter sets.
    """
    for voters in filter(None, (configuration.voters, configuration.outgoing)):
        if 2 * len(set(voters) & set(stored_on)) <= len(voters):
            raise InvariantViolationError(
                f"entry {entry.index} of term {entry.term} is committed without a majority: of the voters "
                f"{', '.join(voters)}, only {', '.join(sorted(set(voters) & set(stored_on))) or 'nobody'} has it "
                "on disk"
            )


def check_commit_term(member: str, entry: Entry, term: int) -> None:
    """Check that a leader counts replicas only for entries of its own term (Raft paper, 5.4.2)."""
    if entry.term != term:
        raise InvariantViolationError(
            f"{member}, leader in term {term}, commits entry {entry.index} of earlier term "
            f"{entry.term} by counting replicas"
        )
