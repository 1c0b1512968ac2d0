"""The outputs of a Raft server. The driver must execute them in the order returned."""

import enum
from typing import Any

import msgspec

from flurm.raft.messages import Message
from flurm.raft.records import Configuration, Entry, HardState


class Append(msgspec.Struct, frozen=True):
    """A Raft server's instruction to persist ``hard_state`` (if set) and then ``entries``.

    The driver reports ``Appended`` or ``AppendFailed``. The entries replace the on-disk log from the first one's index.
    Several appends may share one sync and a single ``Appended`` for the last of them.
    """

    entries: tuple[Entry, ...] = ()
    hard_state: HardState | None = None
    epoch: int = 0


class Commit(msgspec.Struct, frozen=True):
    """A Raft server's instruction to apply these committed log entries in order.

    ``tokens`` has the opaque value by which the proposer identifies each entry, or None if it was not proposed through
    this server.
    """

    entries: tuple[Entry, ...]
    tokens: tuple[Any, ...]


class BecameLeader(msgspec.Struct, frozen=True):
    """A notice that this Raft member became leader in ``term``.

    Its commit index is current only once its no-op entry commits.
    """

    term: int


class SteppedDown(msgspec.Struct, frozen=True):
    """A notice that this Raft member is no longer the leader; ``leader`` is the new one, if known."""

    term: int
    leader: str | None


class RejectReason(enum.Enum):
    """The reason why a Raft server rejected a request.

    After LEADERSHIP_LOST, another leader may still commit the entry. After any other reason, it is never committed.
    """

    NOT_LEADER = "not the leader"
    BUSY = "too many proposals wait"
    TOO_LARGE = "the command is too large"
    STORAGE_FULL = "no room left on the device"
    STORAGE_FAILED = "storage failed"
    LEADERSHIP_LOST = "leadership was lost"
    TRANSFERRING = "leadership is being handed over"
    INVALID = "the request cannot be carried out"
    SILENT = "a new member does not answer"


class Reject(msgspec.Struct, frozen=True):
    """A Raft server's rejection of the request that its caller identified by ``token``.

    ``detail`` is a readable message and ``leader`` a redirect hint.
    """

    token: Any
    reason: RejectReason
    detail: str = ""
    leader: str | None = None


class Send(msgspec.Struct, frozen=True):
    """A Raft server's instruction to send ``message`` to the member ``to``; delivery is not guaranteed."""

    to: str
    message: Message


class ReadReady(msgspec.Struct, frozen=True):
    """A notice that the read request ``token`` is linearizable once Raft entry ``index`` is applied."""

    token: Any
    index: int


class TransferEnded(msgspec.Struct, frozen=True):
    """A notice that the Raft leadership transfer requested with ``token`` is over, successful or not.

    ``leader`` is the current leader, or None if unknown.
    """

    token: Any
    leader: str | None


class LeaderChanged(msgspec.Struct, frozen=True):
    """A notice that the known Raft leader of ``term`` changed; ``leader`` is None if none is known.

    If this member itself gains or loses leadership, ``BecameLeader`` or ``SteppedDown`` is emitted instead.
    """

    term: int
    leader: str | None


class ConfigurationChanged(msgspec.Struct, frozen=True):
    """The membership changed. As usual in Raft, it takes effect before it is committed."""

    configuration: Configuration


class SendChunk(msgspec.Struct, frozen=True):
    """Send ``to`` an ``InstallSnapshot`` chunk of the snapshot at ``index``, starting at byte ``offset``.

    If that snapshot is gone, send the newest one from its start. Keep a snapshot until another is sent to that member,
    or every new snapshot would restart a slow transfer. ``configuration`` is used if the snapshot lists no members, as
    in a single-member cluster.
    """

    to: str
    term: int
    index: int
    offset: int
    round: int = 0
    configuration: Configuration = Configuration()


class TakeSnapshot(msgspec.Struct, frozen=True):
    """A Raft leader's instruction to take a snapshot at ``index`` or later and report ``SnapshotTaken``.

    A member needs entries that are neither in memory nor covered by the newest snapshot.
    """

    index: int


class StoreChunk(msgspec.Struct, frozen=True):
    """Persist a chunk of the leader's snapshot. A chunk at offset 0 starts a new snapshot.

    Report ``ChunkStored`` (``SnapshotStored`` for the last chunk) or ``ChunkFailed``. The last chunk also discards the
    whole on-disk log, because none of it follows this snapshot.
    """

    index: int
    term: int
    configuration: Configuration
    offset: int
    data: bytes
    done: bool


class Restore(msgspec.Struct, frozen=True):
    """A Raft server's instruction to replace the applied state with the snapshot at ``index``.

    Later commits continue from there.
    """

    index: int


type Effect = (
    Append
    | Commit
    | BecameLeader
    | SteppedDown
    | Reject
    | Send
    | ReadReady
    | TransferEnded
    | LeaderChanged
    | ConfigurationChanged
    | SendChunk
    | TakeSnapshot
    | StoreChunk
    | Restore
)
