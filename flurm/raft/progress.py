"""The leader's record of replication progress for each other member.

A member is probed with one message at a time until the leader finds where their logs match. Entries are then streamed,
with ``next_index`` running ahead of the replies as far as the window allows. A member that needs released entries gets
a snapshot first.
"""

import enum
from collections import deque

import msgspec

from flurm.raft.limits import Limits
from flurm.raft.records import Entry


class Phase(enum.Enum):
    """The Raft leader's current mode of log replication to a member."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class OutgoingSnapshot(msgspec.Struct):
    """The progress of a snapshot transfer. The member has the bytes up to ``offset``."""

    index: int
    offset: int = 0
    in_flight: bool = False
    sent_ms: int = 0
    retry_backoff: int = 1
    """The number of election timeouts before a chunk is resent.

    On a slow link, duplicates would delay the next chunks.
    """
    is_resent: bool = False
    """Whether this chunk was resent, so that a reply cannot be matched to one transmission."""


class Progress(msgspec.Struct):
    """The Raft leader's log replication state for one other member."""

    next_index: int
    last_contact_ms: int
    match_index: int = 0
    last_stored_ms: int = 0
    """When the member last confirmed new data, or that it lacks none."""
    phase: Phase = Phase.PROBE
    round: int = 0
    probing: bool = False
    snapshot: OutgoingSnapshot | None = None
    window: deque[tuple[int, int]] = msgspec.field(default_factory=deque)
    """(last index, size in bytes) of each message in flight."""
    window_bytes: int = 0
    sent_commit: int = 0
    """The commit index in the last message sent to the member."""
    supported_versions: tuple[int, int] | None = None
    """The oldest and newest state machine versions that the member supports, once reported in this term."""
    state_lags: bool = False
    joining: bool = False
    leaving_until_ms: int | None = None
    """For a removed member, the time until which it still receives the log so that it learns of its removal."""

    def probe(self, next_index: int) -> None:
        """Switch to checking, one message at a time, if a Raft peer has the entry before ``next_index``."""
        self.phase, self.next_index = Phase.PROBE, max(next_index, self.match_index + 1)
        self.probing = False
        self.snapshot = None
        self.window.clear()
        self.window_bytes = 0

    def replicate(self) -> None:
        """Switch to streaming a Raft peer the entries after the last one that it acknowledged."""
        self.probe(self.match_index + 1)
        self.phase = Phase.REPLICATE

    def await_snapshot(self, index: int) -> None:
        """Switch to sending a Raft peer the snapshot at ``index`` instead of log entries."""
        self.probe(self.next_index)
        self.phase, self.snapshot = Phase.SNAPSHOT, OutgoingSnapshot(index)

    def record_sent(self, last_index: int, size: int) -> None:
        """Count an AppendEntries of ``size`` bytes, ending at ``last_index``, as in flight to a Raft peer."""
        self.window.append((last_index, size))
        self.window_bytes += size
        self.next_index = last_index + 1

    def record_match(self, index: int) -> bool:
        """Record a Raft peer's acknowledgement up to ``index``; return whether ``match_index`` advanced."""
        while self.window and self.window[0][0] <= index:
            self.window_bytes -= self.window.popleft()[1]
        if index <= self.match_index:
            return False
        self.match_index = index
        self.next_index = max(self.next_index, index + 1)
        return True

    def can_send(self, limits: Limits) -> bool:
        """Return whether the limits on unacknowledged data allow another AppendEntries to a Raft peer."""
        return len(self.window) < limits.window_messages and self.window_bytes < limits.window_bytes


def payload_bytes(entries: tuple[Entry, ...]) -> int:
    """Return the total payload size of the entries."""
    return sum(len(entry.payload) for entry in entries)
