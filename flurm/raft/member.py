"""The state of one Raft member, and the primitive operations on it.

The rule modules read and modify ``Member``, and ``RaftServer`` calls them. This module makes no protocol decisions. It
keeps related state consistent, such as the log and its configurations, and collects effects.

Two storage invariants hold everywhere:

- A vote or match index counts only once it is durable, and ``commit_index`` never exceeds ``durable_index``. Every
  entry that a member applies is therefore on its own disk.
- Entries on disk are replaced only while no append is in flight, so a storage result never refers to replaced entries.
  An earlier truncation must wait.
"""

import random
import zlib
from collections import deque
from collections.abc import Mapping
from typing import Any

import msgspec

from flurm.raft.backoff import Backoff
from flurm.raft.effects import (
    Append,
    Commit,
    ConfigurationChanged,
    Effect,
    LeaderChanged,
    Reject,
    RejectReason,
    Send,
    SteppedDown,
)
from flurm.raft.events import ChangeMembership
from flurm.raft.limits import Limits, Timing
from flurm.raft.log import LogView
from flurm.raft.messages import AppendEntries, Message, ProbeReply
from flurm.raft.progress import Progress
from flurm.raft.records import Configuration, Entry, EntryKind, HardState, Role, StorageIdentity


class PendingProposal(msgspec.Struct, frozen=True):
    """The caller's token and the size in bytes of a proposed Raft entry that is not yet committed."""

    token: Any
    size: int


class Ballot(msgspec.Struct):
    """An election that this member is holding: a vote in its current term, or a pre-vote for the next."""

    term: int
    pre: bool
    transfer: bool = False
    successor: str | None = None
    """The candidate on whose behalf this member campaigns, and to which it transfers leadership if it wins."""
    votes: dict[str, bool] = {}
    requests_sent: bool = False
    resend_due_ms: int = 0
    started_ms: int = 0


class FollowerState(msgspec.Struct):
    """A follower's replication state in the current term."""

    verified_index: int = 0
    """The last index of the leader's messages that matches this log.

    It does not start at the commit index, because a leader with rolled-back storage may lack committed entries. That
    leader would count its own entries at those indexes as stored, and not send the ones that reveal the conflict.
    """
    leader_commit: int = 0
    round: int = 0
    reply_due: bool = False
    """Whether a reply is waiting for the term to become durable."""
    postponed: AppendEntries | None = None
    """A deferred message that replaces entries that are still being written."""


class JoinState(msgspec.Struct):
    """The peer replies collected by a Raft member with new storage, and the log index it needs to vote."""

    storage_id: str
    replies: dict[str, ProbeReply] = {}
    contacts: set[str] = set()
    """Leaders and candidates that have sent a message. The member's own configuration may not list them."""
    probe_due_ms: int = 0
    timed_out: bool = False
    """Whether the member has stopped waiting for a reply from every voter."""
    leader: str | None = None
    target_term: int = 0
    """The term whose leader the replies have confirmed. The member votes once it has that log to ``target_index``."""
    target_index: int = 0

    @property
    def nonce(self) -> str:
        """The value that Raft peers echo to prove that their replies are newer than this member's storage.

        It changes when the wait for all voters times out, to prove that replies are newer than that too.
        """
        return f"{self.storage_id}/{self.timed_out:d}"


class IncomingSnapshot(msgspec.Struct):
    """A snapshot being received in chunks from ``sender``, of which ``stored_bytes`` are durable."""

    sender: str
    index: int
    term: int
    stored_bytes: int = 0
    storing: bool = False
    """Whether a chunk is being written. No other chunk is accepted meanwhile."""
    installing: bool = False
    """Whether that chunk is the last one, so that the log is about to be replaced."""


class PendingChange(msgspec.Struct):
    """A Raft membership change in progress from the configuration ``before``.

    The request is answered when its final entry commits.
    """

    request: ChangeMembership
    before: Configuration
    started_ms: int


class PendingTransfer(msgspec.Struct):
    """A leadership transfer to ``target`` that is in progress."""

    target: str
    token: Any
    term: int
    deadline_ms: int
    timeout_now_sent: bool = False


class PendingRead(msgspec.Struct, frozen=True):
    """A linearizable read that completes once a Raft majority has acknowledged heartbeat ``round``."""

    round: int
    token: Any


class Member:
    """The state of one Raft member, and its primitive operations."""

    def __init__(self, member: str, configuration: Configuration, timing: Timing, limits: Limits, seed: int) -> None:
        """Set up the Raft member named ``member`` with an empty log, in the RECOVERING role.

        ``configuration`` is the membership to use if neither the log nor a snapshot has one. ``seed`` determines the
        election timeouts.
        """
        self.member = member
        self.timing = timing
        self.limits = limits
        self.random = random.Random(f"{member}/{seed}")  # noqa: S311  # deterministic by design
        self.effects: list[Effect] = []
        self.now_ms = 0
        self.role = Role.RECOVERING
        self.leader: str | None = None
        self.hard_state = HardState()
        self.saved = HardState()
        self.hard_state_in_flight = False
        self.log = LogView()
        self.commit_index = 0
        self.durable_index = 0
        self.epoch = 0
        self.replacing_from: int | None = None
        self.disk_has_stale_tail = False
        self.configurations: list[tuple[int, Configuration]] = []
        self.configuration = Configuration()
        self.initial_configuration = configuration
        """The configuration to use if neither the log nor a snapshot has one."""
        self.waiting: dict[int, PendingProposal] = {}
        self.waiting_bytes = 0
        self.joining: JoinState | None = None
        self.run_id = ""
        """A unique name for this run of the member, or "" if its storage cannot lose data."""
        self.recovered_commit = 0
        """The commit index that an earlier run remembered. It protects entries but does not apply them."""
        self.stored: dict[str, int] = {}
        """``Hints.stored``. Messages share the dictionary, so it is replaced and never changed."""
        self.leader_run = (0, 0)
        self.rollback = ""
        self.conflict = ""
        """Why this member has stopped taking part in Raft (``rollback``), or ""."""
        self.ballot: Ballot | None = None
        self.election_due_ms: int | None = None
        """When the election timer expires without backoff."""
        self.election_timeout_ms = 0
        """The random timeout with which the election timer was last started."""
        self.backoff = Backoff(timing)
        self.last_contact_ms: int | None = None
        self.silent_since_ms = 0
        """The last contact with the leader (on the leader, with a majority), plus this member's stalls since then."""
        self.quorum_silence_ms = 0
        """On the leader, for how long a majority had been silent at the last tick."""
        self.recovered_ms: int | None = None
        """The time of the first tick after recovery."""
        self.longest_silence_ms = 0
        """The longest gap between two messages from the current leader."""
        self.state_lags = False
        self.machine_version = 0
        self.supported_versions = (1, 1)
        self.required_version = 0
        self.machine_proposed = 0
        self.following = FollowerState()
        self.progress: dict[str, Progress] = {}
        self.round = 0
        self.rounds_sent: deque[tuple[int, int]] = deque()
        """(round, send time) of this term's heartbeats that may still support a lease."""
        self.last_transfer_term = 0
        """The latest term in which this member sent TimeoutNow for a transfer."""
        self.sent_index = 0
        """The last index of this term that was sent to any other member."""
        self.heartbeat_due_ms = 0
        self.reads: list[PendingRead] = []
        self.change: PendingChange | None = None
        self.transfer: PendingTransfer | None = None
        self.receiving: IncomingSnapshot | None = None
        self.snapshot_index = 0
        self.snapshot_wanted = 0
        self.reset_configuration(0, configuration)
        self.effects.clear()

    @property
    def term(self) -> int:
        """The newest Raft term that this member knows of."""
        return self.hard_state.term

    @property
    def run(self) -> int:
        """A number that distinguishes this run from those of all members, or 0 without a ``run_id``."""
        return zlib.crc32(f"{self.member}/{self.run_id}".encode()) if self.run_id else 0

    @property
    def has_stored_members(self) -> bool:
        """Whether the Raft membership comes from the log or a snapshot, rather than being the initial one."""
        return self.configuration is not self.initial_configuration

    @property
    def reply_timeout_ms(self) -> int:
        """How long a leader waits for other members: the maximum election timeout, with backoff."""
        return self.backoff.extend(self.timing.election_ms[1])

    @property
    def installing(self) -> bool:
        """Whether storage is about to replace the log by a snapshot: the log must not be touched."""
        return self.receiving is not None and self.receiving.installing

    def send(self, to: str, message: Message) -> None:
        """Queue an instruction for the Raft server's driver to send ``message`` to another member."""
        self.effects.append(Send(to, message))

    def reject(self, token: Any, reason: RejectReason, detail: str = "") -> None:
        """Queue a rejection of the Raft request that its caller identified by ``token``."""
        self.effects.append(Reject(token, reason, detail or reason.value, self.leader))

    def append(self, entries: list[Entry]) -> None:
        """Add ``entries`` to the Raft log, adopt any membership among them and ask storage to persist them."""
        for entry in entries:
            self.log.append(entry)
            if entry.kind is EntryKind.CONFIGURATION:
                self.configurations.append((entry.index, Configuration.decode(entry.payload)))
                self._use_newest_configuration()
        self.save_term_first()
        self.effects.append(Append(entries=tuple(entries), epoch=self.epoch))

    def recover_log(self, entries: tuple[Entry, ...], configuration: Configuration | None) -> None:
        """Load the stored entries that follow the snapshot, whose membership was ``configuration``."""
        configurations = [(self.log.base_index, configuration or self.configuration)]
        for entry in entries:
            self.log.append(entry)
            if entry.kind is EntryKind.CONFIGURATION:
                configurations.append((entry.index, Configuration.decode(entry.payload)))
        self.configurations = configurations
        self._use_newest_configuration()

    def next_entry(self, kind: EntryKind, payload: bytes = b"", offset: int = 0) -> Entry:
        """Build an entry of the current term for the next log index plus ``offset``, without appending it."""
        return Entry(self.log.last_index + 1 + offset, self.term, kind, payload)

    def storage_is_busy(self) -> bool:
        """Return whether a write is in flight, so that entries on disk must not be replaced yet."""
        if self.durable_index < self.log.last_index:
            return True
        return self.disk_has_stale_tail and self.hard_state_in_flight

    def truncate_from(self, first: int) -> None:
        """Discard conflicting entries from ``first`` on. The next append overwrites them on disk."""
        assert first > self.commit_index, (
            f"cannot overwrite the Raft log: entry {first} is committed (up to {self.commit_index})"
        )
        assert not self.storage_is_busy()
        self._truncate_after(first - 1)
        self.replacing_from = first

    def discard_unstored(self, last_index: int, poisoned: bool) -> None:
        """Discard the Raft log entries that storage failed to write.

        The on-disk log ends at ``last_index``, and its tail may still hold entries that were to be replaced.
        ``poisoned`` means that storage must be reopened, so no further entries are taken to be durable.
        """
        if self.replacing_from is not None and last_index >= self.replacing_from:
            last_index, self.disk_has_stale_tail = self.replacing_from - 1, True
        last_index = max(last_index, self.commit_index)
        self._truncate_after(min(last_index, self.log.last_index))
        self.machine_proposed = 0
        if not poisoned:
            self.durable_index = self.log.last_index

    def _truncate_after(self, index: int) -> None:
        """Truncate the log, and roll back the indexes and configurations that depend on the removed entries."""
        self.log.truncate_after(index)
        self.durable_index = min(self.durable_index, index)
        self.following.verified_index = min(self.following.verified_index, index)
        if self.configurations[-1][0] > index:
            while self.configurations[-1][0] > index:
                self.configurations.pop()
            self._use_newest_configuration()

    def mark_durable(self, index: int) -> None:
        """Record that the log is on disk up to ``index``."""
        self.durable_index = index
        if self.replacing_from is not None and index >= self.replacing_from:
            self.replacing_from, self.disk_has_stale_tail = None, False

    def save_hard_state(self) -> None:
        """Ask storage to persist the Raft term and vote, replacing a directly preceding request to do so."""
        last = self.effects[-1] if self.effects else None
        if isinstance(last, Append) and not last.entries:
            self.effects.pop()
        self.hard_state_in_flight = True
        self.effects.append(Append(hard_state=self.hard_state, epoch=self.epoch))

    def set_identity(self, identity: StorageIdentity) -> None:
        """Change and persist the storage identity, which says whether this member may vote."""
        self.hard_state = HardState(self.term, self.hard_state.voted_for, identity)
        self.save_hard_state()

    def record_stored(self, stored: Mapping[str, int]) -> None:
        """Remember that each current member has had the committed entries up to its index in ``stored``."""
        self.stored = {
            name: index
            for name in (self.member, *sorted(self.others))
            if (index := max(self.stored.get(name, 0), stored.get(name, 0)))
        }

    def save_term_first(self) -> None:
        """Retry a failed write of the Raft term and vote, which must reach disk before the term's entries."""
        if self.saved != self.hard_state and not self.hard_state_in_flight:
            self.save_hard_state()

    def commit(self, index: int) -> None:
        """Advance the commit index to ``index`` and emit the newly committed entries."""
        entries = self.log.slice(self.commit_index + 1, index)
        self.commit_index = index
        if self.alone:
            self.log.release(index)
        if self.waiting:
            tokens = tuple(self.take_token(entry.index) for entry in entries)
        else:
            tokens = (None,) * len(entries)
        self.effects.append(Commit(entries, tokens))

    def take_token(self, index: int) -> Any:
        """Remove the pending Raft proposal at ``index`` and return its caller's request token, or None."""
        waiting = self.waiting.pop(index, None)
        if waiting is None:
            return None
        self.waiting_bytes -= waiting.size
        return waiting.token

    def reject_waiting(self, after: int, reason: RejectReason, detail: str) -> None:
        """Reject the pending proposals with an index greater than ``after``."""
        for index in sorted(index for index in self.waiting if index > after):
            self.reject(self.take_token(index), reason, detail)

    def reset_configuration(self, index: int, configuration: Configuration) -> None:
        """Replace the Raft membership history with ``configuration`` at ``index``, the start of the log."""
        self.configurations = [(index, configuration)]
        self._use_newest_configuration()

    def compact_configurations(self, upto: int) -> None:
        """Drop the Raft memberships that were superseded at or before the log index ``upto``."""
        while len(self.configurations) > 1 and self.configurations[1][0] <= upto:
            del self.configurations[0]

    def configuration_at(self, index: int) -> Configuration:
        """Return the Raft membership in effect at ``index``, for inclusion in a snapshot.

        ``index`` must not precede the newest snapshot.
        """
        return next(configuration for start, configuration in reversed(self.configurations) if start <= index)

    def _use_newest_configuration(self) -> None:
        """Adopt the newest Raft membership and cache the values derived from it.

        ``sole_voter`` means that this member decides alone. ``alone`` means that it also has no learners, so no other
        member sees its log.
        """
        changed = self.configuration != self.configurations[-1][1]
        self.configuration = self.configurations[-1][1]
        self.voters = frozenset(self.configuration.voters)
        self.outgoing = frozenset(self.configuration.outgoing)
        self.others = self.configuration.members - {self.member}
        self.is_voter = self.member in self.voters or self.member in self.outgoing
        self.sole_voter = self.voters == {self.member} and not self.outgoing
        self.alone = self.sole_voter and not self.others
        if changed:
            self.effects.append(ConfigurationChanged(self.configuration))

    def become_follower(self, leader: str | None) -> None:
        """Become a follower of ``leader`` (None if unknown) in the current term."""
        was_leader = self.role is Role.LEADER
        self.role = Role.FOLLOWER
        self.ballot = None
        self.progress = {}
        if was_leader:
            # A leader's election timer expired long ago. Without a reset, it would campaign against its successor.
            self.reset_election_timer()
            self.leader = leader
            self.effects.append(SteppedDown(self.term, leader))
            self._reject_pending_requests()
        else:
            self.set_leader(leader)

    def adopt_term(self, term: int) -> None:
        """Become a follower in a newer term whose leader is not yet known, and persist the term."""
        self.hard_state = HardState(term, None, self.hard_state.identity)
        self.following = FollowerState()
        self.become_follower(None)
        self.save_hard_state()

    def set_leader(self, leader: str | None) -> None:
        """Record the current leader, and emit ``LeaderChanged`` if it changed."""
        if self.leader != leader:
            self.leader = leader
            self.effects.append(LeaderChanged(self.term, leader))

    def _reject_pending_requests(self) -> None:
        """Reject all pending proposals, reads and membership changes with LEADERSHIP_LOST."""
        reason = RejectReason.LEADERSHIP_LOST
        self.reject_waiting(after=self.commit_index, reason=reason, detail=reason.value)
        for read in self.reads:
            self.reject(read.token, reason)
        self.reads = []
        if self.change is not None:
            self.reject(self.change.request.token, reason)
            self.change = None

    def reset_election_timer(self) -> None:
        """Restart the election timer with a random timeout, so that members do not campaign simultaneously.

        A member whose state machine lags waits longer, so that others campaign first.
        """
        shortest_ms, longest_ms = self.timing.election_ms
        delay_ms = longest_ms if self.state_lags else 0
        self.election_timeout_ms = delay_ms + self.random.randint(shortest_ms, longest_ms)
        self.election_due_ms = self.now_ms + self.election_timeout_ms
