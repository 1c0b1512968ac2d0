"""What processes of the controller's tree publish: each value has one process that sets it, and all may read it.

Nobody sends or waits for a message to read. A value is replaced as a whole, so whoever took it keeps what he saw. It
stays when its process dies, until the next one sets it anew.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

import msgspec

from actors.messages import Snapshots
from actors.replicas.comparison import Agreement, Comparison
from flurm.bridge.federation.contacts import Contact
from flurm.bridge.shown.kept import KeptForms
from flurm.bridge.shown.nodes import Load
from flurm.core.records.cluster import Cluster
from flurm.raft.records import Configuration, Status
from flurm.sched.budget import OverBudget
from flurm.sched.verdict import Verdict
from flurm.storage.state import State
from flurm.storage.writer import Counters, LogWriter
from protocol.schema import Record

__all__ = ["Applied", "Clocks", "Page", "Published"]


class Decoder(Protocol):
    """Makes records of requests' bodies, in any thread."""

    def decode(self, msg_type: int, body: bytes, version: int) -> Record | None:
        """The record of a body. Raises DecodeError."""


class JobCounters(Protocol):
    """Jobs since the job manager began."""

    submitted: int
    ended: dict[str, int]
    """State -> how many jobs ended in it."""


class CycleTimes(Protocol):
    """How long scheduling cycles took, as a histogram, and what keeps the configured plugin from planning."""

    trouble: str | None
    bounds_ms: tuple[float, ...]
    buckets: list[int]
    total_us: int


class Stoppable(Protocol):
    """What a process that was killed has left running, for its successor to end."""

    @property
    def is_ending(self) -> bool:
        """Whether it was told to end."""

    def stop(self) -> None:
        """End it."""


class Page(NamedTuple):
    """Where people find the page, and why it is not there."""

    address: str | None = None
    """host:port; None where the configuration wants none."""
    failure: str | None = None


class Clocks(NamedTuple):
    """How the controllers' clocks compare."""

    warning: str = ""
    """Who differs from the others; empty where nobody does."""
    ahead_s: int = 0
    """How far this controller's is ahead of those of most."""
    origin_s: float | None = None
    """Its time less its monotonic clock, when they were compared."""

    def ahead_by_now_s(self, origin_s: float) -> int:
        """`ahead_s` where that difference is `origin_s` by now: it may have been set forward a moment ago."""
        return self.ahead_s + (0 if self.origin_s is None else max(0, int(origin_s - self.origin_s)))


class Applied(msgspec.Struct, frozen=True):
    """The state after one log entry, with the Raft membership at that entry: everything that a snapshot holds."""

    cluster: Cluster
    index: int = 0
    term: int = 0
    configuration: Configuration | None = None


class Published:
    """The published values. Those without a default are there once their process has begun; reading one of them before
    raises AttributeError, which costs a request that comes too early its connection."""

    cluster: Cluster
    """The applied state, of the state manager."""
    cluster_index: int = 0
    """The log entry up to which `cluster` was made."""
    applied: Applied = Applied(Cluster())
    """`cluster` and `cluster_index` in one value, for readers that need the two to match exactly."""
    comparison: Comparison = Comparison()
    """The latest comparison of the state with that of the other controllers (`actors.replicas`)."""
    in_charge: bool = True
    """Whether this controller acts for the cluster, of the state manager; a tree without consensus always does.

    Of several controllers one is in charge: it leads, and has applied everything that was committed before its term. It
    plans, talks to nodes and carries effects out; the others only follow the log. One that was in charge and lost the
    others goes on to think so for at most an election timeout; what it decides meanwhile is never committed."""
    in_charge_s: int = 0
    """When it last took charge, of the state manager (`flurm.core.hearing`)."""
    is_starting: bool = False
    """Of the application, until it has let clients in. A plan that is made before would hold up the first answer, and
    be dropped where the configuration is stored after it."""
    leader: str | None = None
    """The member that leads, as far as consensus here knows."""
    is_alone: bool = False
    """Whether this controller has reached no majority for a while, and so sends clients elsewhere."""
    recent_until_s: float = float("inf")
    """Until when, on the monotonic clock, `cluster` is no more than a moment old (`actors.net.lateness`)."""
    has_other_files: bool = False
    """Whether this controller's files, when it last read them, said something else than it goes by."""
    clocks: Clocks = Clocks()
    """Of who watches the peers (`flurm.console.clocks`)."""
    members: Configuration = Configuration()
    """The cluster of controllers, of consensus."""
    consensus: Status | None = None
    """How consensus is, for those who need not know it exactly."""
    log_writer: LogWriter | None = None
    """What makes the log durable, of consensus."""
    written: Counters
    """What it and those before it have done."""
    snapshots: Snapshots = Snapshots()
    """Of the state manager."""
    checkpoints: Snapshots = Snapshots()
    """Of the state manager's helper that writes them."""
    decoder: Decoder
    """Of the protocol decoder."""
    kept: KeptForms
    """Wire forms of records, of the protocol encoder."""
    loads: dict[str, Load]
    """What each node has said last: of whoever has heard it, in a registration or in the answer to a ping."""
    registered_s: dict[str, float]
    """When each node's last registration was taken, of the node manager."""
    registered_under: dict[str, str]
    """The fingerprint of the cluster's configuration at that time."""
    contacts: dict[int, Contact]
    """By the number of a sibling: of its line, and of its session."""
    job_counters: JobCounters | None = None
    """Of the job manager."""
    over_budget: OverBudget = OverBudget()
    """The jobs that the queue manager left out of its last order."""
    verdicts: Mapping[int, Verdict] = {}
    cycles: CycleTimes | None = None
    """Of the scheduler engine."""
    health: dict[str, Any] = {"status": "starting"}
    """What /health shows, of the health checker."""
    http_servers: Stoppable | None = None
    """Of the exporter."""
    page: Page = Page()
    """Of the exporter."""

    def __init__(self) -> None:
        self.written = Counters()
        self.loads = {}
        self.registered_s = {}
        self.registered_under = {}
        self.contacts = {}

    def has_vote(self, member: str) -> bool:
        """Whether `member` belongs to the cluster of controllers, rather than waits to be added or is just learning."""
        return member in self.members.voters or member in self.members.outgoing

    def waits_for(self, member: str) -> str:
        """What `member`, this controller, lacks to serve clients: "to be added", "a majority", or nothing."""
        if not self.has_vote(member):
            return "to be added"
        return "a majority" if self.leader is None else ""

    @property
    def is_diverged(self) -> bool:
        """Whether a majority of the controllers has another state, so that this one must not serve or act."""
        return self.comparison.agreement is Agreement.DIVERGED

    @property
    def known_cluster(self) -> Cluster | None:
        """`cluster`; None while there is none yet."""
        return getattr(self, "cluster", None)

    @property
    def state(self) -> State:
        """`cluster` and where in the log it stands, for a backup."""
        return State(self.cluster, self.cluster_index, self.consensus.term if self.consensus is not None else 0)
