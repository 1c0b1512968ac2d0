"""The actor that renews the leases of this node's fenced runs (`flurm.core.fencing`).

Casts    RenewLeases, after the launch of a fenced step or a prompt from the leader
Infos    RenewalResult, from the sending threads; "renew", its own timer
Effects  sends lease requests to the controllers, and writes the results to the spool's lease files

All state that matters is in those files, so a restarted actor or daemon carries on. Without them, the actor is idle. A
request that has no answer yet does not delay the next one, which goes to another controller.
"""

import errno
from typing import Any

import msgspec
import structlog

from flurm.net import rpc
from flurm.node.daemon import messages as m
from flurm.node.daemon.controllers import Address, describe_controller_error, return_code
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.lease_files import LeaseFile, holder_id, lease_clock_s, list_leases
from flurm.node.lease_state import RENEWALS_PER_LEASE, RETRIES_PER_LEASE, REVOKED
from flurm.otp import GenServer, NoReply, Ok, TimerRef
from flurm.util.linked_pool import LinkedPool
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.extensions import decode_reply, encode_request
from protocol.leases import LeaseGrant, LeaseReply, LeaseRequest
from protocol.messages import ForwardData

MAX_IN_FLIGHT = 16
DEFAULT_RETRY_DELAY_S = 0.5

log = structlog.get_logger(__name__)


class Renewal(msgspec.Struct, frozen=True):
    """A lease request, with its destination, its sending time and the leases that the node knew then."""

    request: LeaseRequest
    address: Address
    sent_s: float
    known: list[str]


class RenewalResult(msgspec.Struct, frozen=True):
    """The answer to a lease request, or the reason why there is none."""

    renewal: Renewal
    reply: LeaseReply | str


class State(msgspec.Struct):
    """The timer and the progress of the renewals."""

    senders: LinkedPool | None = None
    timer: TimerRef | None = None
    in_flight: int = 0
    unanswered: int = 0
    """The number of requests since the last answer, which selects the next controller."""
    answered_s: float = 0.0
    """When the latest request that has been answered was sent."""
    retry_delay_s: float = DEFAULT_RETRY_DELAY_S
    is_failing: bool = False


class LeaseRenewer(GenServer[NodeEnvironment]):
    """The actor that keeps the leases of this node's fenced runs up to date."""

    vsn = 1
    coalesced = (m.RenewLeases,)

    def init(self, args: dict[str, Any]) -> Ok:
        """Renew the leases that an earlier actor or daemon has left."""
        return Ok(State(timer=self.send_after(0, "renew")))

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Renew at once, even if this node knows of no lease yet."""
        if isinstance(message, m.RenewLeases):
            self._renew(state, is_prompted=True)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Handle the renewal timer or the result of a request."""
        match message:
            case "renew":
                self._renew(state, is_prompted=False)
            case RenewalResult(renewal, reply):
                state.in_flight -= 1
                # An answer that was overtaken could bring back a lease that has been released.
                if renewal.sent_s > state.answered_s:
                    self._handle_result(renewal, reply, state)
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Shut down the sending threads without waiting for them."""
        if state.senders is not None:
            state.senders.shutdown(wait=False, cancel_futures=True)

    def _renew(self, state: State, *, is_prompted: bool) -> None:
        """Send a request if one is needed, and schedule the next in case it gets no answer."""
        addresses = self.system.env.controllers.addresses
        try:
            if not (known := list_leases(self.system.env.settings.spool_dir)) and not is_prompted:
                return
            if addresses and state.in_flight < MAX_IN_FLIGHT:
                address = addresses[state.unanswered % len(addresses)]
                renewal = Renewal(self._build_request(known), address, lease_clock_s(), known)
                state.senders = state.senders or LinkedPool("renews the leases of fenced jobs", MAX_IN_FLIGHT)
                state.in_flight, state.unanswered = state.in_flight + 1, state.unanswered + 1
                state.senders.submit(self._send, renewal)
        except (OSError, RuntimeError) as error:  # Without a new thread, the request stays queued.
            _log_failure(str(error), state)
        self._schedule(state.retry_delay_s, state)

    def _build_request(self, known: list[str]) -> LeaseRequest:
        """Describe the node's leases for the leader. Raises OSError."""
        settings, frozen_s, released = self.system.env.settings, {}, []
        for lease_id in known:
            with LeaseFile(settings.spool_dir, lease_id) as file:
                lease = file.read()
                if file.is_held():  # If a step's grant cannot be stored, silence makes its run move elsewhere.
                    file.reserve()
                if lease.is_revoked and not file.is_held():
                    released.append(lease_id)
                elif seconds := round(lease.total_frozen_s(lease_clock_s())):
                    frozen_s[lease_id] = seconds
        return LeaseRequest(settings.node_name, holder_id(), frozen_s, tuple(released))

    def _send(self, renewal: Renewal) -> None:
        """Exchange one request with a controller. This runs in a sending thread."""
        reply: LeaseReply | str = "unexpected error"
        try:
            message = encode_request(renewal.request)
            response = self.system.env.controllers.call_one(renewal.address, MessageType.REQUEST_FORWARD_DATA, message)
            if isinstance(response.body, ForwardData):
                reply = decode_reply(renewal.request, response.body)
            elif return_code(response) == errno.EINVAL:  # The cluster now has a controller without fencing.
                reply = LeaseReply({})
            else:
                reply = describe_controller_error(return_code(response))
        except (rpc.UnreachableError, ProtocolError) as error:
            reply = str(error)
        finally:
            self.system.info(self.pid, RenewalResult(renewal, reply))

    def _handle_result(self, renewal: Renewal, reply: LeaseReply | str, state: State) -> None:
        """Store an answer and schedule the next renewal, or try the next controller after a failure."""
        controllers = self.system.env.controllers
        if isinstance(reply, str):
            _log_failure(reply, state)
            if state.unanswered < len(controllers.addresses):
                self._renew(state, is_prompted=True)
            return
        state.answered_s, state.unanswered = renewal.sent_s, 0
        controllers.prefer(renewal.address)
        try:
            has_revoked = self._store(renewal, reply)
            is_settled = reply.grants.keys() >= set(list_leases(self.system.env.settings.spool_dir))
        except OSError as error:
            _log_failure(str(error), state)
            return
        if state.is_failing:
            log.info("leases of fenced jobs are being renewed again")
        state.is_failing, delay_s = False, 0.0 if has_revoked else DEFAULT_RETRY_DELAY_S
        if duration_s := min((grant.duration_s for grant in reply.grants.values()), default=0):
            state.retry_delay_s = duration_s / RETRIES_PER_LEASE
            if is_settled:
                delay_s = max(0.0, renewal.sent_s + duration_s / RENEWALS_PER_LEASE - lease_clock_s())
        self._schedule(delay_s, state)

    def _store(self, renewal: Renewal, reply: LeaseReply) -> bool:
        """Write an answer to the lease files, and return whether it revoked a lease. Raises OSError."""
        has_revoked, failure = False, None
        for lease_id in dict.fromkeys([*renewal.known, *reply.grants]):
            try:
                with LeaseFile(self.system.env.settings.spool_dir, lease_id, create=True) as file:
                    has_revoked |= _store_lease(file, reply.grants.get(lease_id), renewal)
            except OSError as error:  # A full disk has no room for a new lease, but the others have theirs reserved.
                failure = error
        if failure is not None:
            raise failure
        return has_revoked

    def _schedule(self, delay_s: float, state: State) -> None:
        if state.timer is not None:
            self.cancel_timer(state.timer)
        state.timer = self.send_after(delay_s, "renew")


def _store_lease(file: LeaseFile, grant: LeaseGrant | None, renewal: Renewal) -> bool:
    """Renew, revoke or delete one lease, and return whether it was revoked. Raises OSError."""
    if grant is not None:
        file.write(file.read().renewed(renewal.sent_s, grant.duration_s, grant.is_ending, lease_clock_s()))
    elif file.path.name in renewal.request.released:
        file.path.unlink()
    elif not file.read().is_revoked:
        file.write(REVOKED)
        return True
    return False


def _log_failure(reason: str, state: State) -> None:
    """Log the first of a series of failed renewals."""
    if not state.is_failing:
        log.warning("cannot renew the leases of fenced jobs; they are frozen if their leases expire", reason=reason)
    state.is_failing = True
