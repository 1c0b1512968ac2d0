"""The inputs of a Raft server.

Storage is asynchronous: each ``Append`` effect is answered later, in order, by ``Appended`` or ``AppendFailed``. They
carry an epoch, which increases whenever the server drops entries after a storage failure. Results from an older epoch
refer to dropped entries and are ignored.
"""

import enum
from typing import Any

import msgspec

from flurm.raft.messages import Message
from flurm.raft.records import Configuration, Entry, EntryKind, HardState, Hints


class Recovered(msgspec.Struct, frozen=True):
    """The Raft state read from storage, which must be a Raft server's first event.

    ``entries`` are all durable entries after the snapshot, oldest first. ``configuration`` is the snapshot's. Without a
    snapshot it is None, and the server's initial configuration applies.
    """

    hard_state: HardState = HardState()
    snapshot_index: int = 0
    snapshot_term: int = 0
    entries: tuple[Entry, ...] = ()
    configuration: Configuration | None = None
    new_storage_id: str | None = None
    """A unique id for storage that needs a new identity. None declares that the storage cannot have been lost."""
    hints: Hints = Hints()


class Tick(msgspec.Struct, frozen=True):
    """A timer tick for a Raft server; ``now_ms`` comes from a monotonic clock."""

    now_ms: int
    stalled_ms: int = 0
    """For how long before this tick the server should have run but did not, as on a starved or suspended host."""
    is_leader_down: bool = False
    """Whether the leader's process is known to have ended, because its host refuses connections."""


class Propose(msgspec.Struct, frozen=True):
    """A request to append ``command`` to the Raft log.

    The opaque ``token`` is returned on commit or rejection. ``kind`` is COMMAND, or MACHINE_VERSION to switch the state
    machine version.
    """

    command: bytes
    token: Any = None
    kind: EntryKind = EntryKind.COMMAND


class ProposeBatch(msgspec.Struct, frozen=True):
    """Several proposals that share one append to storage and one message to each peer.

    Each is accepted or rejected on its own, in order.
    """

    proposals: tuple[Propose, ...]


class Appended(msgspec.Struct, frozen=True):
    """A report that the Raft log up to (``last_index``, ``last_term``) is durable.

    So is ``hard_state``, the term and vote, if set.
    """

    last_index: int
    last_term: int
    hard_state: HardState | None = None
    epoch: int = 0


class FailureKind(enum.Enum):
    """The reason why storage failed to append to the Raft log.

    FULL clears when space is freed. FAILED needs an operator. POISONED means that storage must be reopened, so its
    owner should restart.
    """

    FULL = "full"
    FAILED = "failed"
    POISONED = "poisoned"


class AppendFailed(msgspec.Struct, frozen=True):
    """A report that a write to the Raft log failed; the log on disk ends at ``last_index``.

    No later append with the same ``epoch`` was stored either. The Raft server increments its epoch after each failure.
    """

    last_index: int
    kind: FailureKind
    detail: str
    epoch: int = 0


class Received(msgspec.Struct, frozen=True):
    """A report that a message from another Raft member has arrived."""

    message: Message


class Read(msgspec.Struct, frozen=True):
    """A request for a linearizable read, answered by ``ReadReady`` or ``Reject`` with ``token``."""

    token: Any


class ChangeMembership(msgspec.Struct, frozen=True):
    """A request to change the voters and learners by joint consensus, answered like a proposal.

    New voters start as learners until they have nearly the whole log. ``addresses`` covers all members. With
    ``repeats``, the membership must equal the current one, which is then written to the log.
    """

    voters: tuple[str, ...]
    learners: tuple[str, ...] = ()
    addresses: dict[str, str] = {}
    token: Any = None
    repeats: bool = False


class TransferLeadership(msgspec.Struct, frozen=True):
    """A request to transfer leadership to ``to``, or to the best successor if that is None.

    It is answered by ``TransferEnded`` or ``Reject``. Proposals are rejected during the transfer, which is abandoned
    after an election timeout.
    """

    to: str | None = None
    token: Any = None


class Campaign(msgspec.Struct, frozen=True):
    """An administrator's request to start an election despite a current leader (`force-election`)."""


class StateLags(msgspec.Struct, frozen=True):
    """A report of whether the state machine is too far behind the committed log to serve as leader."""

    lags: bool


class MachineKnown(msgspec.Struct, frozen=True):
    """A report of the active state machine version, and of the (oldest, newest) that this member supports."""

    in_force: int
    supported: tuple[int, int]
    required: int = 0
    """The oldest version under which this member's owner can work."""


class SnapshotTaken(msgspec.Struct, frozen=True):
    """A snapshot up to (``index``, ``term``) is durable, so older entries can be released."""

    index: int
    term: int


class ChunkStored(msgspec.Struct, frozen=True):
    """A report that the incoming Raft snapshot at ``index`` is durable up to byte ``offset``."""

    index: int
    offset: int


class SnapshotStored(msgspec.Struct, frozen=True):
    """A received snapshot is complete and durable, and the on-disk log is empty and starts after it."""

    index: int
    term: int
    configuration: Configuration


class ChunkFailed(msgspec.Struct, frozen=True):
    """A report that a chunk of an incoming Raft snapshot was not stored or the snapshot is corrupt.

    The transfer must resume at byte ``offset``.
    """

    index: int
    offset: int
    detail: str = ""


type Event = (
    Recovered
    | Tick
    | Propose
    | ProposeBatch
    | Appended
    | AppendFailed
    | Received
    | Read
    | ChangeMembership
    | TransferLeadership
    | Campaign
    | StateLags
    | MachineKnown
    | SnapshotTaken
    | ChunkStored
    | SnapshotStored
    | ChunkFailed
)
