"""The messages between members: the Raft RPCs plus pre-vote, pipelining, chunked snapshots and transfer.

Messages may be lost, delayed, duplicated or reordered. The sender retries until a reply makes that unnecessary.
"""

import msgspec

from flurm.raft.records import Configuration, Entry, StorageState


class Message(msgspec.Struct, frozen=True, tag=True):
    """The base class of all messages between Raft members, with the sender and its term.

    A pre-vote request and a reply that grants it carry the candidate's next term, which receivers do not adopt.
    """

    sender: str
    term: int


class RequestVote(Message, frozen=True, tag=True):
    """A request for a vote (or pre-vote) in ``term``, with the position of the candidate's last entry.

    ``transfer`` means that the current leader asked for this election, so voters need not wait for it to time out.
    """

    last_index: int
    last_term: int
    pre: bool = False
    transfer: bool = False
    probe: str = ""
    """A nonce that turns the request into a joining member's probe, which is answered with a ProbeReply."""
    stored: dict[str, int] = {}
    """The sender's ``Hints.stored``."""


class ProbeReply(Message, frozen=True, tag=True):
    """A Raft member's storage state, last index and membership, for a peer with new storage that asked."""

    probe: str
    state: StorageState
    last_index: int
    configuration: Configuration


class VoteReply(Message, frozen=True, tag=True):
    """The reply to RequestVote."""

    granted: bool
    pre: bool = False
    stored: dict[str, int] = {}
    """The sender's ``Hints.stored``, if it refuses because the candidate once had a longer log."""


class AppendEntries(Message, frozen=True, tag=True):
    """The leader's entries after (``previous_index``, ``previous_term``), or a heartbeat if there are none.

    ``round`` is the heartbeat number. Replies that echo it prove that the sender was still leader when it was sent.
    """

    previous_index: int
    previous_term: int
    entries: tuple[Entry, ...] = ()
    commit_index: int = 0
    round: int = 0
    run: int = 0
    """A number that changes whenever the leader restarts, or 0 if unknown."""
    stored: dict[str, int] = {}
    """In a heartbeat, the leader's ``Hints.stored``."""


class AppendReply(Message, frozen=True, tag=True):
    """The reply to AppendEntries.

    If accepted, the sender's log is durable and matches the leader's up to ``index``. Otherwise, ``index`` and
    ``index_term`` identify its newest entry that may match.
    """

    accepted: bool
    index: int
    index_term: int = 0
    round: int = 0
    machines: tuple[int, int] = (1, 1)
    """The oldest and newest state machine versions that the sender supports."""
    state_lags: bool = False
    """Whether the sender's state machine is too far behind to serve as leader."""
    joining: bool = False
    """The sender has new storage and does not vote yet."""


class InstallSnapshot(Message, frozen=True, tag=True):
    """A chunk, starting at byte ``offset``, of the snapshot at (``index``, ``index_term``)."""

    index: int
    index_term: int
    configuration: Configuration
    offset: int
    data: bytes
    done: bool
    round: int = 0


class SnapshotReply(Message, frozen=True, tag=True):
    """The reply to InstallSnapshot: bytes up to ``offset`` are durable, or the snapshot is installed if ``done``."""

    index: int
    offset: int
    done: bool = False
    round: int = 0


class TimeoutNow(Message, frozen=True, tag=True):
    """The leader's request that the receiver campaign immediately, to transfer leadership."""


type AnyMessage = (
    RequestVote | VoteReply | AppendEntries | AppendReply | InstallSnapshot | SnapshotReply | TimeoutNow | ProbeReply
)

_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(AnyMessage)


def encode(message: Message) -> bytes:
    """Serialize a Raft message."""
    return _ENCODER.encode(message)


def decode(data: bytes) -> AnyMessage:
    """Deserialize a Raft message. Raises msgspec.DecodeError or msgspec.ValidationError."""
    return _DECODER.decode(data)
