"""Values that the controller's actors publish. Each has one writer and any number of readers.

Reading needs no message. A value is replaced as a whole, so a reader's reference stays consistent. It survives the exit
of its actor until the restarted actor replaces it.
"""

import threading
from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

import msgspec

from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.bridge.info.nodes import NodeLoad
from flurm.bridge.info.response_cache import ResponseCache
from flurm.controller.ha.replica_comparison import Agreement, Comparison
from flurm.controller.job_counts import JobCountCache
from flurm.controller.messages import SnapshotStats
from flurm.core.records.cluster import Cluster
from flurm.core.versions import OLDEST_LIVE_VERSION
from flurm.raft.records import Configuration, Status
from flurm.sched.budget import OverBudget
from flurm.sched.results import PendingReason
from flurm.storage.state import AppliedState
from flurm.storage.writer import LogWriter, WriterStats
from protocol.schema import Record


class Decoder(Protocol):
    """A thread-safe decoder of the bodies of Slurm RPC requests."""

    def decode(self, msg_type: int, body: bytes, version: int) -> Record | None:
        """Decode a request body into its record. Raises DecodeError."""


class JobCounters(Protocol):
    """The job manager's counts of submitted and ended jobs."""

    submitted: int
    ended: dict[str, int]
    """The number of ended jobs by final state."""


class CycleTimes(Protocol):
    """A histogram of scheduling cycle durations, and the configured plugin's failure, if any."""

    trouble: str | None
    bounds_ms: tuple[float, ...]
    buckets: list[int]
    total_us: int


class Stoppable(Protocol):
    """A service that a killed actor may leave running, and that its successor must stop."""

    @property
    def is_stopping(self) -> bool:
        """Whether the service has been asked to stop."""

    def stop(self) -> None:
        """Stop the service."""


class WebUiStatus(NamedTuple):
    """The web UI's address, and the error if it could not listen there."""

    address: str | None = None
    """The address as host:port, or None if the web UI is disabled."""
    failure: str | None = None


class ClockSkew(NamedTuple):
    """The result of comparing the controllers' wall clocks."""

    warning: str = ""
    """A description of the controllers whose clocks differ, or an empty string."""
    ahead_s: int = 0
    """How far this controller's clock is ahead of the majority."""
    origin_s: float | None = None
    """The wall-clock time minus the monotonic time at the comparison."""

    def current_ahead_s(self, origin_s: float) -> int:
        """Return how many seconds this controller's wall clock is ahead of the majority's.

        Any forward jump since the last comparison is included. `origin_s` is the current wall-clock time minus the
        monotonic time.
        """
        return self.ahead_s + (0 if self.origin_s is None else max(0, int(origin_s - self.origin_s)))


class PublishedState(msgspec.Struct, frozen=True):
    """The state after one log entry, with the Raft membership at that entry: everything that a snapshot holds."""

    cluster: Cluster
    index: int = 0
    term: int = 0
    configuration: Configuration | None = None


class LeaseCheck(NamedTuple):
    """The fenced jobs that may have been frozen at the lease manager's latest check."""

    term: int = -1
    checked_s: int = 0
    maybe_frozen: frozenset[int] = frozenset()

    def maybe_frozen_at(self, applied: PublishedState, now_s: int) -> set[int]:
        """Return the jobs that may be frozen now. Without a check in this or the last second, any fenced job may be."""
        is_recent = self.term == applied.term and 0 <= now_s - self.checked_s <= 1
        return set(self.maybe_frozen if is_recent else applied.cluster.leases)


class Published:
    """The shared values that the controller's actors publish for lock-free reading.

    A field without a default exists only after its actor has started. Reading it earlier raises AttributeError, which
    closes the connection of a request that arrives too early.
    """

    cluster: Cluster
    """The applied cluster state. Set by the state manager."""
    cluster_index: int = 0
    """The index of the last log entry applied to `cluster`."""
    applied: PublishedState = PublishedState(Cluster())
    """`cluster` and `cluster_index` in one value, for readers that need the two to match exactly."""
    watchers: set[threading.Event]
    """The events that the state manager sets after it has published a state. Each waiting request adds its own."""
    comparison: Comparison = Comparison()
    """The latest comparison of the state with that of the other controllers (`actors.replica_checker`)."""
    is_active_leader: bool = True
    """Whether this controller is the active leader. Set by the state manager, and always true without consensus.

    The active leader is the Raft leader once it has applied everything committed before its term. It schedules,
    contacts nodes and executes effects, while the others only follow the log. A partitioned leader keeps this flag for
    at most an election timeout, and its decisions in that time are never committed.
    """
    active_since_s: int = 0
    """When this controller last became the active leader. Set by the state manager (`flurm.core.failover_grace`)."""
    configured_for: tuple[int, int] = (applied.term, applied.cluster.machine_version)
    """The Raft term and machine version for which the config proposer last proposed or checked the configuration."""
    lease_check: LeaseCheck = LeaseCheck()
    """Set by the lease manager."""
    is_starting: bool = False
    """Set by the application until it accepts clients.

    Scheduling before that would delay the first reply, and the plan would be discarded if the configuration were
    committed after it.
    """
    leader: str | None = None
    """The current Raft leader, as far as this member knows."""
    is_alone: bool = False
    """Whether this controller has been cut off from a majority for a while, and therefore turns clients away."""
    recent_until_s: float = float("inf")
    """The monotonic time until which `cluster` counts as fresh (`flurm.controller.ha.staleness`)."""
    has_other_files: bool = False
    """Whether the local configuration files, when last read, differed from the configuration in use."""
    clocks: ClockSkew = ClockSkew()
    """Set by the thread that monitors the peers (`flurm.console.clock_skew`)."""
    members: Configuration = Configuration()
    """The Raft membership. Set by consensus."""
    consensus: Status | None = None
    """The Raft status, which may be slightly out of date."""
    log_writer: LogWriter | None = None
    """The writer that makes the Raft log durable. Set by consensus."""
    written: WriterStats
    """The cumulative counters of the log writer and its predecessors."""
    snapshots: SnapshotStats = SnapshotStats()
    """Set by the state manager."""
    checkpoints: SnapshotStats = SnapshotStats()
    """Set by the checkpoint writer."""
    decoder: Decoder
    """Set by the protocol decoder."""
    response_cache: ResponseCache
    """The cache of encoded records. Set by the protocol encoder."""
    loads: dict[str, NodeLoad]
    """Each node's latest load. Set by the node manager."""
    registered_s: dict[str, float]
    """When each node's latest registration was accepted. Set by the node manager."""
    registered_under: dict[str, str]
    """The fingerprint of the cluster's configuration at each node's latest registration."""
    contacts: dict[int, SiblingStatus]
    """The connection status of each federation sibling, by ID. Set by its outbound and inbound connections."""
    job_counters: JobCounters | None = None
    """Set by the job manager."""
    jobs_ended: dict[str, int]
    """The number of ended jobs by final state. Set by the completion recorder."""
    over_budget: OverBudget = OverBudget()
    """The jobs that the queue manager left out of its last order."""
    verdicts: Mapping[int, PendingReason] = {}
    cycles: CycleTimes | None = None
    """Set by the scheduler engine."""
    batched_nodes: object = None
    """While the cluster has this table of nodes, the engine has a timer for its next cycle and needs no notice."""
    job_counts: JobCountCache
    """The job counts behind /metrics and /health. Updated by their readers and swept by the health checker."""
    health: dict[str, Any] = {"status": "starting"}
    """The report that /health returns. Set by the health checker."""
    http_servers: Stoppable | None = None
    """Set by the Prometheus exporter."""
    page: WebUiStatus = WebUiStatus()
    """Set by the Prometheus exporter."""

    def __init__(self) -> None:
        """Create empty log writer counters and tables of node loads, registrations and sibling status.

        The cluster state, the decoder and the response cache stay unset until their actors start.
        """
        self.watchers = set()
        self.written = WriterStats()
        self.job_counts = JobCountCache()
        self.jobs_ended = {}
        self.loads = {}
        self.registered_s = {}
        self.registered_under = {}
        self.contacts = {}

    def has_vote(self, member: str) -> bool:
        """Return whether `member` is a Raft voter, as opposed to a learner or a controller not yet added."""
        return member in self.members.voters or member in self.members.outgoing

    def not_ready_reason(self, member: str) -> str:
        """Return what this controller is waiting for: "to be added", "a majority", "an upgrade" or an empty string."""
        if not self.has_vote(member):
            return "to be added"
        if self.leader is None:
            return "a majority"
        return "an upgrade" if self.is_held_at_old_version else ""

    @property
    def has_live_version(self) -> bool:
        """Whether the active state machine version is one under which this release proposes and serves.

        A new cluster and the state of an old release begin below it. Everything else in the controller relies on this
        check, and so may use all commands and fields of `OLDEST_LIVE_VERSION`.
        """
        return (cluster := self.known_cluster) is not None and cluster.machine_version >= OLDEST_LIVE_VERSION

    @property
    def is_held_at_old_version(self) -> bool:
        """Whether this controller has applied all that its leader has committed, and still has no live version."""
        if self.has_live_version or self.leader is None or self.consensus is None:
            return False
        return self.cluster_index >= self.consensus.known_commit > 0

    @property
    def is_configured_leader(self) -> bool:
        """Whether this is the active leader, and a command that it proposes now follows its Configure command."""
        applied = self.applied
        return self.is_active_leader and self.configured_for == (applied.term, applied.cluster.machine_version)

    @property
    def is_diverged(self) -> bool:
        """Whether this controller's state differs from the majority's, so that it must not serve or act."""
        return self.comparison.agreement is Agreement.DIVERGED

    @property
    def known_cluster(self) -> Cluster | None:
        """The applied cluster state, or None if none has been published yet."""
        return getattr(self, "cluster", None)

    @property
    def state(self) -> AppliedState:
        """The cluster state with its log index and term, for a backup."""
        return AppliedState(self.cluster, self.cluster_index, self.consensus.term if self.consensus is not None else 0)
