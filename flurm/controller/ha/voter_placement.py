"""The leader's side of automatic voter placement: it feeds `flurm.raft.placement` and makes its changes.

Each automatic host asks the leader's join server whether it must run a controller (`flurm.app.spare_host`). A spare's
question also offers it as a voter. Offers are not replicated, so a new leader first waits for them.
"""

import threading
import time

import msgspec
import structlog

from flurm.bridge.cluster_config import poll_interval_s
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import proposals, replica_contents
from flurm.controller.ha.membership import TIMEOUT_S, Membership
from flurm.controller.join.messages import Assignment
from flurm.controller.names import CONSENSUS
from flurm.core.commands import ForgetHost
from flurm.core.nodes.host_credentials import automatic_hosts, is_rotating
from flurm.otp import OtpError
from flurm.raft import placement
from flurm.raft.effects import Reject
from flurm.raft.events import ChangeMembership
from flurm.raft.records import Status

INTERVAL_S = 0.5
OFFER_POLLS = 3
"""For how many poll intervals an offer is valid."""
RETRY_DELAY_S, MAX_RETRY_DELAY_S = 60.0, 3600.0
"""How long to pass over a host that has failed as a learner, because each attempt restarts its node daemon."""
PROMOTION_COPY_S, HANDOVER_COPY_S = 60.0, 600.0
"""How long a change waits for copies of the data outside the log. In a handover, the only copy may be leaving."""

log = structlog.get_logger(__name__)


class _Offer(msgspec.Struct, frozen=True):
    address: str
    until_s: float


class _Penalty(msgspec.Struct, frozen=True):
    delay_s: float
    until_s: float


class VoterPlacement:
    """The placement of voters by one controller, while it leads. `answer` may be called from any thread."""

    def __init__(self, system: ControllerSystem) -> None:
        """Serve the controller `system`. Nothing changes until `run` is called."""
        self._system, self._published = system, system.env.published
        self._offers: dict[str, _Offer] = {}
        self._penalties: dict[str, _Penalty] = {}
        self._awaited: tuple[tuple[str, ...], float] = ((), 0.0)
        """The voters of the change that waits for copies, and since when."""
        self._missing: list[str] = []

    def answer(self, name: str, offered_address: str) -> Assignment:
        """Tell a host whether it must run a controller. Pass its Raft address only if it is an authenticated spare."""
        status, members = self._published.consensus, self._published.members
        assert status is not None
        is_needed = placement.needs_controller(name, (members, self._published.applied.configuration or members))
        if offered_address and not is_needed:  # A member is about to start a controller, so it is no spare.
            self._offers[name] = _Offer(offered_address, time.monotonic() + OFFER_POLLS * self._poll_interval_s)
        is_changing = bool(members.outgoing or members.learners or self._plan(status))
        return Assignment(is_needed, status.term, status.last_index, self._poll_interval_s, is_changing)

    def run(self, stopped: threading.Event) -> None:
        """Make the changes that are due, until `stopped` is set."""
        following_s = time.monotonic()
        while not stopped.wait(INTERVAL_S):
            if not (self._published.is_active_leader and self._published.known_cluster):
                self._awaited, following_s = ((), 0.0), time.monotonic()
            elif time.monotonic() - following_s > OFFER_POLLS * self._poll_interval_s:
                try:
                    self._step()
                except (OtpError, proposals.UnconfirmedCommandError) as error:
                    log.info("cannot place the voters now; will retry", reason=str(error))

    @property
    def _poll_interval_s(self) -> float:
        return poll_interval_s(len(self._published.cluster.nodes))

    @property
    def _timeouts(self) -> placement.Timeouts:
        return placement.Timeouts(voter_ms=1000 * self._system.env.config.voter_timeout)

    def _step(self) -> None:
        if not automatic_hosts(self._published.cluster):
            return
        status = Membership(self._system).status()
        if (change := self._plan(status)) is None:
            self._awaited = (), 0.0
            self._forget_departed_hosts(status)
        elif self._has_copies(status, change) and self._plan(status := Membership(self._system).status()) == change:
            self._make_change(status, change)

    def _plan(self, status: Status) -> ChangeMembership | None:
        cluster = self._published.cluster
        # A host that changes its daemon now could miss its keys, or fail the upgrade.
        if is_rotating(cluster, time.time()) or (cluster.rollout is not None and not cluster.rollout.is_done):
            return None
        hosts = {
            host.name: placement.Host(self._offered_address(host.name), host.is_leaving)
            for host in automatic_hosts(cluster)
        }
        return placement.next_change(status, hosts, self._timeouts)

    def _offered_address(self, name: str) -> str:
        offer, penalty, now_s = self._offers.get(name), self._penalties.get(name), time.monotonic()
        return offer.address if offer and now_s < offer.until_s and not (penalty and now_s < penalty.until_s) else ""

    def _has_copies(self, status: Status, change: ChangeMembership) -> bool:
        """Return whether the voters of a change have the history and the code snapshots, or have had their time."""
        voters = set(change.voters)
        if voters == status.voters:
            return True
        if self._awaited[0] != change.voters:
            self._awaited = change.voters, time.monotonic()
        waited_s = time.monotonic() - self._awaited[1]
        working = {name for name in status.voters | voters if placement.is_working(status, name, self._timeouts)}
        is_handover = bool(working - voters)
        # The other hosts must learn of the new controllers from one that they know.
        if not voters & status.voters and waited_s < OFFER_POLLS * self._poll_interval_s:
            return False
        names = sorted(voters & working if is_handover else voters - status.voters)
        if not (missing := [f"{name}: {text}" for name in names if (text := replica_contents.ask(self._system, name))]):
            return True
        if missing != self._missing:
            log.info("the change of voters waits for copies of data", reason="; ".join(missing))
        self._missing = missing
        if is_overdue := waited_s > (HANDOVER_COPY_S if is_handover else PROMOTION_COPY_S):
            log.warning("changing the voters although some lack data", reason="; ".join(missing))
        return is_overdue

    def _make_change(self, status: Status, change: ChangeMembership) -> None:
        config = self._system.env.config
        if status.voters == {status.member} and status.member in change.voters:  # An only voter may have moved.
            own = {status.member: config.members()[status.member]}
            change = msgspec.structs.replace(change, addresses=change.addresses | own)
        if isinstance(reply := self._system.call(CONSENSUS, change, TIMEOUT_S), Reject):
            log.info("cannot place the voters now; will retry", reason=reply.detail or reply.reason.value)
            return
        log.info("placed the voters", voters=",".join(change.voters), learners=",".join(change.learners))
        for name in placement.stalled_learners(status, self._timeouts):
            previous = self._penalties.get(name)
            delay_s = min(2 * previous.delay_s, MAX_RETRY_DELAY_S) if previous else RETRY_DELAY_S
            self._penalties[name] = _Penalty(delay_s, time.monotonic() + delay_s)
            log.warning("a new controller did not catch up; its log has the reason", host=name, retry_s=delay_s)
        for name in (*change.voters, *change.learners):  # Its storage is no longer empty.
            self._offers.pop(name, None)

    def _forget_departed_hosts(self, status: Status) -> None:
        configurations = status.configuration, self._published.applied.configuration or status.configuration
        for host in automatic_hosts(self._published.cluster):
            if not host.public_key and not placement.needs_controller(host.name, configurations):
                command = ForgetHost(now_s=int(time.time()), id=host.id, public_key=host.public_key)
                proposals.propose(self._system, command, lambda: not self._published.is_active_leader)
                self._offers.pop(host.name, None)
                self._penalties.pop(host.name, None)

    def has_spares(self) -> bool:
        """Return whether any spare has offered itself recently."""
        return any(self._offered_address(name) for name in list(self._offers))
