"""Raft membership changes and leadership transfers.

Any controller accepts these requests and forwards them to the leader over the peer connection if necessary.
"""

import contextlib
import time
from collections.abc import Callable

import msgspec
import structlog

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha import bootstrap, foreign_log
from flurm.controller.names import CONSENSUS
from flurm.controller.peers import PeerError
from flurm.otp import OtpError, SystemPort
from flurm.raft.effects import Reject, RejectReason, TransferEnded
from flurm.raft.events import Campaign, ChangeMembership, TransferLeadership
from flurm.raft.limits import MAX_CATCH_UP_FACTOR
from flurm.raft.records import Configuration, Status
from flurm.util.threads import background_thread

MEMBERSHIP_CALL = "consensus"
"""The peer call kind for membership and leadership requests."""
TIMEOUT_S = 30.0
ADD_TIMEOUT_S = MAX_CATCH_UP_FACTOR * (foreign_log.STARTUP_TIMEOUT_S + foreign_log.CALL_TIMEOUT_S + 65.0)
"""Gives a new member a minute to catch up on the log after it first responds, and longer on a slow host."""
ELECTION_TIMEOUT_S = 10.0
CAMPAIGN_INTERVAL_S = 1.0
"""How often to campaign again. A candidate loses if its log lacks the leader's latest entries."""
POLL_INTERVAL_S = 0.02

log = structlog.get_logger(__name__)


class MembershipChangeError(Exception):
    """A membership change or leadership transfer failed. The message gives the reason."""


class MembershipRequest(msgspec.Struct, frozen=True):
    """A request to the leader to "transfer" leadership to `member`, "add" it at `address`, or "remove" it."""

    action: str = msgspec.field(name="what")
    member: str | None = None
    address: str = ""

    @property
    def timeout_s(self) -> float:
        """How long the leader may take to execute the request."""
        return ADD_TIMEOUT_S if self.action == "add" else TIMEOUT_S


class MembershipResult(msgspec.Struct, frozen=True):
    """The result of a membership request.

    `retry` is set if the receiver is not the leader or is busy with another change.
    """

    error: str = ""
    retry: bool = msgspec.field(default=False, name="again")
    leader: str | None = None


_encoder = msgspec.msgpack.Encoder()
_request_decoder = msgspec.msgpack.Decoder(MembershipRequest)
_result_decoder = msgspec.msgpack.Decoder(MembershipResult)


class Membership:
    """A thread-safe interface for inspecting and changing the controllers' membership and leadership."""

    def __init__(self, system: SystemPort[BaseEnvironment]) -> None:
        """Give access to Raft membership and leadership through the running controller `system`."""
        self._system = system
        self._published = system.env.published
        self._member = system.env.config.member_name
        self._peers = system.env.peers

    def status(self) -> Status:
        """Return this member's Raft role, term, leader and, on a leader, follower progress. Raises OtpError."""
        status: Status = self._system.call(CONSENSUS, "status", TIMEOUT_S)
        return status

    def transfer(self, to: str | None = None) -> str:
        """Transfer leadership and return the new leader's name. Raises MembershipChangeError or OtpError."""
        return self._execute(MembershipRequest("transfer", to)).leader or "nobody"

    def step_down(self, timeout_s: float, to: str | None = None) -> str | None:
        """Transfer leadership from this controller to `to` or the best candidate, and return the new leader.

        Return None if this controller is not the leader, is the only member, or finds no successor within `timeout_s`.
        Never raises.
        """
        if self._published.leader != self._member or self._peers is None:
            return None
        try:
            reply = self._system.call(CONSENSUS, TransferLeadership(to), timeout_s)
        except OtpError as error:
            log.warning("leadership transfer failed", reason=str(error))
            return None
        if isinstance(reply, TransferEnded) and reply.leader not in (None, self._member):
            return reply.leader
        reason = reply.detail if isinstance(reply, Reject) else "no other controller became leader in time"
        log.warning("leadership transfer failed", reason=reason)
        return None

    def add(self, member: str, address: str) -> str:
        """Add a controller to the Raft cluster and return its name. It catches up before it votes.

        Raises MembershipChangeError or OtpError.
        """
        self._execute(MembershipRequest("add", member, address))
        return member

    def remove(self, member: str) -> str:
        """Remove a controller from the Raft cluster and return its name.

        Raises MembershipChangeError or OtpError.
        """
        self._execute(MembershipRequest("remove", member))
        return member

    def take_over(self) -> str:
        """Make this controller the leader and return its name. Raises MembershipChangeError."""
        uses_leases = self._system.env.config.raft_clock_drift_bound is not None
        deadline_s = time.monotonic() + ELECTION_TIMEOUT_S
        next_campaign_s = 0.0
        while not self._published.is_active_leader and time.monotonic() < deadline_s:
            if time.monotonic() > next_campaign_s and self._published.leader != self._member:
                self._system.cast(CONSENSUS, Campaign())
                next_campaign_s = time.monotonic() + CAMPAIGN_INTERVAL_S
            # A healthy leader gives up its lease only through a transfer.
            if uses_leases and self._published.leader not in (None, self._member):
                with contextlib.suppress(MembershipChangeError):
                    self.transfer(self._member)
            time.sleep(POLL_INTERVAL_S)
        if not self._published.is_active_leader:
            if (status := self._published.consensus) is not None and status.not_voting:
                raise MembershipChangeError(f"this controller cannot stand for election: {status.not_voting}")
            raise MembershipChangeError(
                f"this controller lost the election; current leader: {self._published.leader or 'none'}"
            )
        return self._member

    def serve(self, payload: bytes, respond: Callable[[bytes], None]) -> None:
        """Handle another controller's membership request on a background thread."""
        request = _request_decoder.decode(payload)
        background_thread(
            "handles a membership or leadership request from another controller",
            lambda: respond(_encoder.encode(self._execute_locally(request))),
        ).start()

    def _execute(self, request: MembershipRequest) -> MembershipResult:
        """Run a request on the current leader, retrying across leader changes until it times out."""
        deadline_s = time.monotonic() + request.timeout_s
        is_retry, result = False, MembershipResult()
        while time.monotonic() < deadline_s:
            if is_retry and self._is_applied(request):
                return MembershipResult()  # The leader applied it but could not reply, perhaps having removed itself.
            is_retry = True
            leader = self._published.leader
            result = MembershipResult(retry=True)
            if request.action == "transfer" and leader is not None and leader == request.member:
                return MembershipResult(leader=leader)
            if leader == self._member:
                result = self._execute_locally(request)
            elif leader is not None and self._peers is not None:
                result = self._send_to_leader(leader, request)
            if result.error and not result.retry:
                raise MembershipChangeError(result.error)
            if not result.retry:
                return result
            if self._published.is_alone:  # Otherwise it would take effect unexpectedly when the quorum returns.
                raise MembershipChangeError(self._timeout_message())
            time.sleep(POLL_INTERVAL_S)
        raise MembershipChangeError(result.error or self._timeout_message())

    def _timeout_message(self) -> str:
        """Return the error text for a membership request that had no leader, or no answer from it."""
        if (leader := self._published.leader) is not None:
            return f"the leader {leader} did not report the result in time; check `flurm cluster status`"
        return "there is no leader: a majority of the controllers must be up and reach each other"

    def _is_applied(self, request: MembershipRequest) -> bool:
        """Return whether the membership already reflects an add or remove request."""
        current: Configuration = self._published.members
        if current.outgoing or request.action == "transfer":
            return False
        return request.member in current.voters if request.action == "add" else request.member not in current.members

    def _send_to_leader(self, leader: str, request: MembershipRequest) -> MembershipResult:
        """Forward a membership or leadership request to the leader. A failed call gives a retry result."""
        assert self._peers is not None
        try:
            return _result_decoder.decode(
                self._peers.call(leader, MEMBERSHIP_CALL, _encoder.encode(request), request.timeout_s)
            )
        except PeerError:
            return MembershipResult(retry=True)

    def _execute_locally(self, request: MembershipRequest) -> MembershipResult:
        """Submit a request to this controller's consensus actor."""
        # This may be the same request, started by another leader.
        if request.action != "transfer" and self._published.members.outgoing:
            return MembershipResult("another membership change is in progress", retry=True)
        try:
            reply = self._system.call(CONSENSUS, self._build_event(request), request.timeout_s)
        except (OtpError, MembershipChangeError) as error:
            return MembershipResult(str(error))
        except foreign_log.JoinerUnreachableError:
            return MembershipResult(self._unreachable_message(request))
        match reply:
            case Reject(reason=RejectReason.NOT_LEADER | RejectReason.LEADERSHIP_LOST):
                return MembershipResult(retry=True)
            case Reject(reason=RejectReason.BUSY | RejectReason.TRANSFERRING, detail=detail):
                return MembershipResult(detail, retry=True)
            case Reject(reason=RejectReason.SILENT):
                return MembershipResult(self._unreachable_message(request))
            case Reject(detail=detail, reason=reason):
                return MembershipResult(detail or reason.value)
            case TransferEnded(leader=leader) if request.member not in (None, leader):
                return MembershipResult(
                    f"{request.member} did not take over leadership; current leader: {leader or 'none'}"
                )
            case TransferEnded(leader=leader):
                return MembershipResult(leader=leader)
        return MembershipResult()

    def _unreachable_message(self, request: MembershipRequest) -> str:
        """Return the error text, with advice, for a controller that does not answer while being added."""
        members = ", ".join(sorted(self._published.members.voters))
        return (
            f"{request.member} does not answer at {request.address} and was not added. Check that it is running there, "
            "that it has a certificate for this cluster, and that its `controllers` setting lists a running member "
            f"({members}). The log of {self._member} shows the connection error"
        )

    def _build_event(self, request: MembershipRequest) -> TransferLeadership | ChangeMembership:
        """Validate a request and convert it to a Raft event. Raises MembershipChangeError."""
        current: Configuration = self._published.members
        if request.action == "transfer":
            return TransferLeadership(request.member)
        if request.action not in ("add", "remove") or not request.member:
            raise MembershipChangeError(
                f"this controller does not support the membership request '{request.action} "
                f"{request.member}'; it may run "
                "an older release"
            )
        if request.action == "add":
            _check_address(request.address)
            if request.member in current.voters:
                if len(current.voters) > 1 and (known := current.addresses.get(request.member)) != request.address:
                    raise MembershipChangeError(
                        f"{request.member} is already a member, at {known}; to change its address, run `flurm cluster "
                        f"remove {request.member}` first"
                    )
                raise MembershipChangeError(f"{request.member} is already a member{self._record_initial_members()}")
            if self._peers is None:
                raise MembershipChangeError(
                    f"{self._member} was started without a certificate, so it cannot connect to other controllers: "
                    "create one with `flurm cert bootstrap`, list only this controller in its `controllers` "
                    "setting, and restart it"
                )
            self._reject_foreign_log(request.member, request.address)
            current = self._published.members  # The check may have taken seconds.
            # An earlier attempt may have left it as a learner.
            learners = tuple(name for name in current.learners if name != request.member)
            addresses = {**self._addresses(current), request.member: request.address}
            return ChangeMembership((*current.voters, request.member), learners, addresses)
        if request.member not in current.members:
            raise MembershipChangeError(
                f"{request.member} is not a member; the members are {', '.join(sorted(current.members))}"
            )
        voters = tuple(name for name in current.voters if name != request.member)
        if request.member in current.voters:
            check_remaining_quorum(voters, self.status(), self._system.env.config.raft_election_timeout[1])
        learners = tuple(name for name in current.learners if name != request.member)
        return ChangeMembership(voters, learners, {n: a for n, a in current.addresses.items() if n != request.member})

    def _record_initial_members(self) -> str:
        """Write the initial membership to the log if it is missing, and return a hint for the error message.

        An initial member started with `raft_bootstrap = false` waits to be added and never campaigns until the log
        lists it. Raises OtpError.
        """
        status = self.status()
        if status.has_stored_members or len(status.voters) < 2:
            return ""
        is_recorded = bootstrap.record_membership(self._system, status.configuration)
        return (
            f"; if it is waiting to be added, "
            f"{'it is being notified now' if is_recorded else 'add it again in a moment'}"
        )

    def _reject_foreign_log(self, member: str, address: str) -> None:
        """Raise MembershipChangeError if a joining controller's Raft log belongs to another cluster.

        Raises JoinerUnreachableError if its log cannot be fetched.
        """
        if foreign_log.has_foreign_log(self._system.env, self.status, member, address):
            raise MembershipChangeError(
                f"{member} has the state of a different cluster: it was not reset when a backup was restored, or it "
                f"bootstrapped its own cluster. If this cluster has the jobs that you want to keep, stop {member}, "
                "delete raft, snapshots and blobs in its state directory, start it with `raft_bootstrap = false`, "
                "and add it again"
            )

    def _addresses(self, current: Configuration) -> dict[str, str]:
        """Return the members' addresses, taking a sole member's from its configuration.

        A sole member may have moved, and it cannot be removed and added again to update its address.
        """
        if current.voters != (self._member,):
            return current.addresses
        return current.addresses | {self._member: self._system.env.config.members()[self._member]}


def check_remaining_quorum(voters: tuple[str, ...], status: Status, max_silence_ms: int) -> None:
    """Raise MembershipChangeError unless a majority of the voters that remain after a removal is reachable.

    Without that majority, the removal could neither finish nor be undone.
    """
    unavailable = {name for name, peer in status.progress.items() if peer.joining or peer.silent_ms >= max_silence_ms}
    unreachable = [name for name in voters if name in unavailable]
    if unreachable and 2 * len(unreachable) >= len(voters):
        raise MembershipChangeError(
            "the cluster would lose its quorum, because no majority of the remaining controllers "
            f"({', '.join(voters)}) is reachable: start or remove {', '.join(unreachable)} first"
        )


def _check_address(address: str) -> None:
    """Raise MembershipChangeError unless `address` is a valid host:port for other controllers to connect to."""
    host, _, port = address.rpartition(":")
    if not (host.strip("[]") and port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise MembershipChangeError(
            f"{address!r} is not a valid address: expected host:port, with the new controller's raft_port (default "
            "6816)"
        )
