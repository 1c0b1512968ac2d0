"""Requests about the cluster of controllers itself: who belongs to it, who leads, who shall.

Any controller takes them. What only the leader can do is done by the leader, wherever the request came in: consensus
there is asked over the peers' wire.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable

import msgspec
import structlog

from actors.names import CONSENSUS
from actors.net import foreign_log, founding
from actors.net.peers import PeerError
from actors.surroundings import Surroundings
from flurm.otp import OtpError, SystemPort
from flurm.raft.effects import Reject, RejectReason, TransferEnded
from flurm.raft.events import Campaign, ChangeMembership, TransferLeadership
from flurm.raft.records import Configuration, Status
from flurm.threads import helper

CALL = "consensus"
"""The kind of these calls on the peers' wire."""
PATIENCE_S = 30.0
ADD_S = foreign_log.START_S + foreign_log.ASK_S + 65.0
"""A new member that has answered has a minute to get the log."""
ELECTION_S = 10.0
CAMPAIGN_S = 1.0
"""After so long without success it campaigns again: whose log lacks what the leader has just written is not elected."""
POLL_S = 0.02

log = structlog.get_logger(__name__)


class Refused(Exception):
    """The cluster of controllers is not changed; the text says why."""


class Wish(msgspec.Struct, frozen=True):
    """What the leader is asked for: to `transfer` leadership to `member`, `add` it (at `address`), or `remove` it."""

    what: str
    member: str | None = None
    address: str = ""

    @property
    def patience_s(self) -> float:
        """How long the leader may take for it."""
        return ADD_S if self.what == "add" else PATIENCE_S


class Outcome(msgspec.Struct, frozen=True):
    """How it went; with `again` it can be asked for once more: who was asked does not lead, or is at another change."""

    error: str = ""
    again: bool = False
    leader: str | None = None


_encoder = msgspec.msgpack.Encoder()
_wishes = msgspec.msgpack.Decoder(Wish)
_outcomes = msgspec.msgpack.Decoder(Outcome)


class Members:
    """The cluster of controllers, as this one can tell and change it; for many threads."""

    def __init__(self, system: SystemPort[Surroundings]) -> None:
        self._system = system
        self._published = system.env.published
        self._member = system.env.config.member_name
        self._peers = system.env.peers

    def status(self) -> Status:
        """This member: role, term, leader, progress of the others where it leads. Raises OtpError."""
        status: Status = self._system.call(CONSENSUS, "status", PATIENCE_S)
        return status

    def transfer(self, to: str | None = None) -> str:
        """Hand leadership over, and return who leads then. Raises Refused, OtpError."""
        return self._carry_out(Wish("transfer", to)).leader or "nobody"

    def hand_over(self, patience_s: float, to: str | None = None) -> str | None:
        """Where this controller leads, have another lead, else the one that is best fit to; returns who does then.

        None where it does not lead, is the only one, or nobody took over: raises nothing, and is over in `patience_s`.
        """
        if self._published.leader != self._member or self._peers is None:
            return None
        try:
            answer = self._system.call(CONSENSUS, TransferLeadership(to), patience_s)
        except OtpError as error:
            log.warning("leadership transfer failed", reason=str(error))
            return None
        if isinstance(answer, TransferEnded) and answer.leader not in (None, self._member):
            return answer.leader
        why = answer.detail if isinstance(answer, Reject) else "no other controller became leader in time"
        log.warning("leadership transfer failed", reason=why)
        return None

    def add(self, member: str, address: str) -> str:
        """Take a member in and return it: first it catches up, then it votes. Raises Refused, OtpError."""
        self._carry_out(Wish("add", member, address))
        return member

    def remove(self, member: str) -> str:
        """Let a member go and return it. Raises Refused, OtpError."""
        self._carry_out(Wish("remove", member))
        return member

    def take_over(self) -> str:
        """Have this controller lead, whoever leads now; returns who does then. Raises Refused.

        With leases a leader that works is asked to hand over: nothing else takes its lease from it.
        """
        leases = self._system.env.config.raft_clock_drift_bound is not None
        deadline_s = time.monotonic() + ELECTION_S
        again_s = 0.0
        while not self._published.in_charge and time.monotonic() < deadline_s:
            if time.monotonic() > again_s and self._published.leader != self._member:
                self._system.cast(CONSENSUS, Campaign())
                again_s = time.monotonic() + CAMPAIGN_S
            if leases and self._published.leader not in (None, self._member):
                with contextlib.suppress(Refused):
                    self.transfer(self._member)
            time.sleep(POLL_S)
        if not self._published.in_charge:
            if (status := self._published.consensus) is not None and status.not_voting:
                raise Refused(f"this controller cannot stand for election: {status.not_voting}")
            raise Refused(f"this controller lost the election; current leader: {self._published.leader or 'none'}")
        return self._member

    def serve(self, payload: bytes, answer: Callable[[bytes], None]) -> None:
        """Another controller asks for something; answered from a thread of its own."""
        wish = _wishes.decode(payload)
        helper(
            "handles a membership or leadership request from another controller",
            lambda: answer(_encoder.encode(self._try(wish))),
        ).start()

    def _carry_out(self, wish: Wish) -> Outcome:
        deadline_s = time.monotonic() + wish.patience_s
        asked, outcome = False, Outcome()
        while time.monotonic() < deadline_s:
            if asked and self._is_so(wish):
                return Outcome()  # the leader did it and could not say so any more: perhaps it was the one to go
            asked = True
            leader = self._published.leader
            outcome = Outcome(again=True)
            if wish.what == "transfer" and leader is not None and leader == wish.member:
                return Outcome(leader=leader)
            if leader == self._member:
                outcome = self._try(wish)
            elif leader is not None and self._peers is not None:
                outcome = self._ask(leader, wish)
            if outcome.error and not outcome.again:
                raise Refused(outcome.error)
            if not outcome.again:
                return outcome
            if self._published.is_alone:  # or it would be done when the others are back, and nobody waits for it
                raise Refused(self._why_not())
            time.sleep(POLL_S)
        raise Refused(outcome.error or self._why_not())

    def _why_not(self) -> str:
        if (leader := self._published.leader) is not None:
            return f"the leader {leader} did not report the result in time; check `flurm cluster status`"
        return "there is no leader: a majority of the controllers must be up and reach each other"

    def _is_so(self, wish: Wish) -> bool:
        now: Configuration = self._published.members
        if now.outgoing or wish.what == "transfer":
            return False
        return wish.member in now.voters if wish.what == "add" else wish.member not in now.members

    def _ask(self, leader: str, wish: Wish) -> Outcome:
        assert self._peers is not None
        try:
            return _outcomes.decode(self._peers.call(leader, CALL, _encoder.encode(wish), wish.patience_s))
        except PeerError:
            return Outcome(again=True)

    def _try(self, wish: Wish) -> Outcome:
        """Ask this controller's own consensus."""
        if wish.what != "transfer" and self._published.members.outgoing:  # it may be this wish, from another leader
            return Outcome("another membership change is in progress", again=True)
        try:
            answer = self._system.call(CONSENSUS, self._event(wish), wish.patience_s)
        except (OtpError, Refused) as error:
            return Outcome(str(error))
        except foreign_log.Silent:
            return Outcome(self._silent(wish))
        match answer:
            case Reject(reason=RejectReason.NOT_LEADER | RejectReason.LEADERSHIP_LOST):
                return Outcome(again=True)
            case Reject(reason=RejectReason.BUSY, detail=detail):
                return Outcome(detail, again=True)
            case Reject(reason=RejectReason.SILENT):
                return Outcome(self._silent(wish))
            case Reject(detail=detail, reason=reason):
                return Outcome(detail or reason.value)
            case TransferEnded(leader=leader) if wish.member not in (None, leader):
                return Outcome(f"{wish.member} did not take over leadership; current leader: {leader or 'none'}")
            case TransferEnded(leader=leader):
                return Outcome(leader=leader)
        return Outcome()

    def _silent(self, wish: Wish) -> str:
        members = ", ".join(sorted(self._published.members.voters))
        return (
            f"{wish.member} does not answer at {wish.address} and was not added. Check that it is running there, "
            "that it has a certificate for this cluster, and that its `controllers` setting lists a running member "
            f"({members}). The log of {self._member} shows the connection error"
        )

    def _event(self, wish: Wish) -> TransferLeadership | ChangeMembership:
        now: Configuration = self._published.members
        if wish.what == "transfer":
            return TransferLeadership(wish.member)
        if wish.what not in ("add", "remove") or not wish.member:
            raise Refused(
                f"this controller does not support the membership request '{wish.what} {wish.member}'; it may run "
                "an older release"
            )
        if wish.what == "add":
            _check_address(wish.address)
            if wish.member in now.voters:
                if len(now.voters) > 1 and (known := now.addresses.get(wish.member)) != wish.address:
                    raise Refused(
                        f"{wish.member} is already a member, at {known}; to change its address, run `flurm cluster "
                        f"remove {wish.member}` first"
                    )
                raise Refused(f"{wish.member} is already a member{self._tell_founders()}")
            if self._peers is None:
                raise Refused(
                    f"{self._member} was started without a certificate, so it cannot connect to other controllers: "
                    "create one with `flurm cert bootstrap`, list only this controller in its `controllers` "
                    "setting, and restart it"
                )
            self._check_log_of(wish.member, wish.address)
            now = self._published.members  # that may have taken seconds
            learners = tuple(name for name in now.learners if name != wish.member)  # an earlier try may have left it so
            addresses = {**self._addresses(now), wish.member: wish.address}
            return ChangeMembership((*now.voters, wish.member), learners, addresses)
        if wish.member not in now.members:
            raise Refused(f"{wish.member} is not a member; the members are {', '.join(sorted(now.members))}")
        voters = tuple(name for name in now.voters if name != wish.member)
        if wish.member in now.voters:
            check_those_left(voters, self.status(), self._system.env.config.raft_election_timeout[1])
        learners = tuple(name for name in now.learners if name != wish.member)
        return ChangeMembership(voters, learners, {n: a for n, a in now.addresses.items() if n != wish.member})

    def _tell_founders(self) -> str:
        """A founder that was started with `raft_bootstrap = false` takes itself for a newcomer, and never stands for
        election, until the log says otherwise. Returns what there is to say of that. Raises OtpError."""
        status = self.status()
        if status.has_stored_members or len(status.voters) < 2:
            return ""
        is_told = founding.write_down(self._system, status.configuration)
        return (
            f"; if it is waiting to be added, {'it is being notified now' if is_told else 'add it again in a moment'}"
        )

    def _check_log_of(self, member: str, address: str) -> None:
        if foreign_log.is_foreign(self._system.env, self.status, member, address):
            raise Refused(
                f"{member} has the state of a different cluster: it was not reset when a backup was restored, or it "
                f"bootstrapped its own cluster. If this cluster has the jobs that you want to keep, stop {member}, "
                "delete raft, snapshots and blobs in its state directory, start it with `raft_bootstrap = false`, "
                "and add it again"
            )

    def _addresses(self, now: Configuration) -> dict[str, str]:
        """One that is alone is where its file says: it may have moved, and nobody could remove and add it for that."""
        if now.voters != (self._member,):
            return now.addresses
        return now.addresses | {self._member: self._system.env.config.members()[self._member]}


def check_those_left(voters: tuple[str, ...], status: Status, longest_ms: int) -> None:
    """Without a majority of them a removal can neither end nor be taken back. Raises Refused."""
    unavailable = {name for name, peer in status.progress.items() if peer.joining or peer.silent_ms >= longest_ms}
    silent = [name for name in voters if name in unavailable]
    if silent and 2 * len(silent) >= len(voters):
        raise Refused(
            "the cluster would lose its quorum, because no majority of the remaining controllers "
            f"({', '.join(voters)}) is reachable: start or remove {', '.join(silent)} first"
        )


def _check_address(address: str) -> None:
    """What stands in the log as a member's address is there for all controllers to connect to. Raises Refused."""
    host, _, port = address.rpartition(":")
    if not (host.strip("[]") and port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise Refused(
            f"{address!r} is not a valid address: expected host:port, with the new controller's raft_port (default "
            "6816)"
        )
