"""The immutable value types of Raft: entries, configurations, hard state and roles.

``flurm.storage`` defines their on-disk format.
"""

import enum

import msgspec


class EntryKind(enum.IntEnum):
    """The type of a log entry. The values are stored on disk and must never be reused."""

    COMMAND = 1
    NOOP = 2
    CONFIGURATION = 3
    MACHINE_VERSION = 4


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One entry of the replicated log, identified by (index, term); indexes start at 1 and have no gaps."""

    index: int
    term: int
    kind: EntryKind
    payload: bytes = b""


class Configuration(msgspec.Struct, frozen=True):
    """The membership of a Raft cluster. Names are sorted, so equal configurations encode identically.

    If ``outgoing`` is not empty, the configuration is joint and needs majorities of both ``voters`` and ``outgoing``
    (Raft paper, section 6). Learners receive the log but do not vote. ``addresses`` holds each member's peer
    ``host:port``, which consensus itself does not use.
    """

    voters: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    outgoing: tuple[str, ...] = ()
    addresses: dict[str, str] = {}

    @property
    def members(self) -> frozenset[str]:
        """All members that receive the Raft log: voters, learners and outgoing voters."""
        return frozenset((*self.voters, *self.learners, *self.outgoing))

    def encode(self) -> bytes:
        """Encode the configuration as the payload of a CONFIGURATION entry."""
        return msgspec.msgpack.encode(self, order="deterministic")

    @staticmethod
    def decode(payload: bytes) -> Configuration:
        """Decode the payload of a CONFIGURATION entry. Raises msgspec.DecodeError."""
        return msgspec.msgpack.decode(payload, type=Configuration)


class StorageState(enum.Enum):
    """Whether a Raft member may vote with its storage, which may replace a lost disk.

    ``flurm.raft.joining`` has the transitions. The values are stored on disk.
    """

    JOINING = "joining"
    """The storage is new and may replace a lost disk. The member does not vote."""
    BOOTSTRAP = "bootstrap"
    """The member votes, but has not yet committed an entry together with peers."""
    MEMBER = "member"
    """The storage holds everything that the member has promised to its peers."""


class StorageIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """The random id of a Raft member's storage, its owner, and whether the owner may vote with it."""

    id: str
    member: str
    state: StorageState
    lost_entry: tuple[int, int] | None = None
    """If a JOINING member has lost only its last entry, that entry's highest possible term and its index."""


class Hints(msgspec.Struct, frozen=True):
    """Values that a member stores to detect lost data (``flurm.raft.rollback``). Storage may return older hints."""

    commit_index: int = 0
    leader_run: tuple[int, int] = (0, 0)
    """The latest term with a known leader, and the number of that leader's run."""
    stored: dict[str, int] = {}
    """For each member, an index up to which it has had committed entries on its disk."""


class HardState(msgspec.Struct, frozen=True):
    """A member's persistent term and vote (Raft paper, figure 2), and its storage identity."""

    term: int = 0
    voted_for: str | None = None
    identity: StorageIdentity | None = None

    @property
    def storage_state(self) -> StorageState:
        """Whether the Raft member may vote with this storage; MEMBER (it may) if no identity is stored."""
        return self.identity.state if self.identity else StorageState.MEMBER


class Role(enum.Enum):
    """A member's current Raft role. RECOVERING lasts until the log has been read from disk."""

    RECOVERING = "recovering"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class MemberStatus(msgspec.Struct, frozen=True):
    """The leader's report of one member's replication progress. ``silent_ms`` is the time since its last reply."""

    match_index: int
    next_index: int
    phase: str
    silent_ms: int
    joining: bool = False
    stalled_ms: int = 0
    """The time since it last confirmed new data, or that it lacks none. A member with a full disk still replies."""


class Status(msgspec.Struct, frozen=True):
    """The state of a Raft server at one moment, for status output and metrics."""

    member: str
    role: Role
    term: int
    leader: str | None
    voters: frozenset[str]
    commit_index: int
    last_index: int
    durable_index: int
    waiting: int
    learners: frozenset[str] = frozenset()
    configuration: Configuration = Configuration()
    snapshot_index: int = 0
    progress: dict[str, MemberStatus] = {}
    """On a leader, the progress of every other member."""
    longest_silence_ms: int = 0
    """On a follower, the longest gap between two messages from the current leader."""
    known_commit: int = 0
    """The highest commit index that this member knows of. It may not have all those entries yet."""
    last_term: int = 0
    """The term of the entry at `last_index`."""
    has_stored_members: bool = True
    """Whether `configuration` comes from the log or a snapshot, rather than being the initial one."""
    not_voting: str = ""
    """Why this member's storage does not allow it to vote; empty if it does."""
    timeout_factor: float = 1.0
    """The factor by which this member has extended its election timeout because of delays."""
    is_contact_overdue: bool = False
    """Whether the leader or, on the leader, a majority has been silent for the configured election timeout."""
    rollback: str = ""
    """How a peer has shown, since this member started, that its storage had lost data; empty if none has."""
    has_conflict: bool = False
    """Whether this member has stopped because the leader lacks committed entries. `not_voting` has the details."""
