"""The simulated network between hosts, and the controllers' peer transport on top of it.

Every message has a random delay, so messages can be reordered. A plan can also drop or duplicate messages, and cut the
link between two hosts in one or both directions.
"""

from collections.abc import Callable
from typing import Any

from flurm.controller.peers import PeerRemoteError, PeerTimeoutError, PeerUnreachableError, TimeoutExtender
from flurm.otp.runtime.sim import Scheduler, SimEvent
from flurm.raft import messages
from flurm.raft.messages import Message

DELAY_RANGE_S = (0.0005, 0.005)
MAX_EXTRA_DELAY_S = 0.05
DISCONNECT_DELAY_RANGE_S = (0.05, 1.5)
"""The range of times that it takes to detect a broken connection."""


class SimNetwork:
    """Message delivery between simulated hosts, subject to the current network faults."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Create a fault-free network that delivers messages in the virtual time of `scheduler`."""
        self.scheduler = scheduler
        self.cut_links: set[tuple[str, str]] = set()
        """The blocked (sender, receiver) pairs."""
        self.loss_rate = 0.0
        self.duplication_rate = 0.0
        self.delay_rate = 0.0
        """The probability that a message is delayed by up to `max_extra_delay_s`."""
        self.max_extra_delay_s = MAX_EXTRA_DELAY_S
        self.sent = 0
        self.lost = 0

    def can_reach(self, sender: str, receiver: str) -> bool:
        """Return whether the link from `sender` to `receiver` is up."""
        return (sender, receiver) not in self.cut_links

    def random_delay_s(self) -> float:
        """Choose the latency of the next message."""
        rng = self.scheduler.random
        delay_s = rng.uniform(*DELAY_RANGE_S)
        if self.delay_rate and rng.random() < self.delay_rate:
            delay_s += rng.uniform(0, self.max_extra_delay_s)
        return delay_s

    def send_datagram(self, sender: str, receiver: str, deliver: Callable[[], None]) -> None:
        """Send an unreliable message. `deliver` is called once, twice or not at all."""
        rng = self.scheduler.random
        self.sent += 1
        if not self.can_reach(sender, receiver) or (self.loss_rate and rng.random() < self.loss_rate):
            self.lost += 1
            return
        self.scheduler.call_at(self.scheduler.now_s + self.random_delay_s(), deliver)
        if self.duplication_rate and rng.random() < self.duplication_rate:
            self.scheduler.call_at(self.scheduler.now_s + self.random_delay_s(), deliver)

    def send_on_stream(self, sender: str, receiver: str, deliver: Callable[[], None]) -> bool:
        """Schedule exactly one delivery over a connection, or return False if the connection breaks."""
        rng = self.scheduler.random
        self.sent += 1
        if not self.can_reach(sender, receiver) or (self.loss_rate and rng.random() < self.loss_rate / 4):
            self.lost += 1
            return False
        self.scheduler.call_at(self.scheduler.now_s + self.random_delay_s(), deliver)
        return True

    def disconnect_delay_s(self) -> float:
        """Choose how long it takes to detect a broken connection."""
        return self.scheduler.random.uniform(*DISCONNECT_DELAY_RANGE_S)


class SimExchange:
    """One request and its response on a dedicated simulated connection."""

    def __init__(self, network: SimNetwork, sender: str, receiver: str) -> None:
        """Prepare one request and response between two named hosts. Nothing is sent until `call`."""
        self._network, self._sender, self._receiver = network, sender, receiver
        self._closed = SimEvent(network.scheduler)
        self.response: Any = None
        self.maybe_delivered = False
        """Whether the receiver may have seen the request."""

    def call(
        self, handler: Callable[[SimExchange], bool], timeout_s: float, extend_timeout: TimeoutExtender | None = None
    ) -> bool:
        """Run `handler` at the receiver, wait, and return whether a response arrived.

        `handler` returns False if the receiver is not listening. If there is no response, `maybe_delivered` shows
        whether the receiver may have seen the request. After a timeout, `extend_timeout` can return more seconds to
        wait.
        """
        network = self._network
        # A request in flight counts as delivered, because it may arrive after the timeout.
        self.maybe_delivered = network.send_on_stream(
            self._sender, self._receiver, lambda: self._deliver_request(handler)
        )
        if not self.maybe_delivered:
            self._break_connection()
        while not self._closed.wait(timeout_s) and extend_timeout is not None and (timeout_s := extend_timeout()) > 0:
            pass
        return self.response is not None

    @property
    def is_closed(self) -> bool:
        """Whether the caller has received a response or detected a disconnect."""
        return self._closed.is_set()

    def reply(self, response: Any) -> None:
        """Send the receiver's response to the caller."""
        if not self._network.send_on_stream(self._receiver, self._sender, lambda: self._complete(response)):
            self._break_connection()

    def disconnect(self) -> None:
        """Close the connection from the receiver's side without a response, as when its host is down."""
        if self._network.can_reach(self._receiver, self._sender):
            self._network.scheduler.call_at(
                self._network.scheduler.now_s + self._network.random_delay_s(), lambda: self._complete(None)
            )
        else:
            self._break_connection()

    def _deliver_request(self, handler: Callable[[SimExchange], bool]) -> None:
        """Run the receiver's `handler` when the request arrives, and disconnect if it returns False."""
        self.maybe_delivered = handler(self)
        if not self.maybe_delivered:
            self.disconnect()

    def _break_connection(self) -> None:
        """Close the exchange without a response, after the time it takes to detect the failure."""
        scheduler = self._network.scheduler
        scheduler.call_at(scheduler.now_s + self._network.disconnect_delay_s(), lambda: self._complete(None))

    def _complete(self, response: Any) -> None:
        """Store the response and wake the caller, unless the exchange is already closed."""
        if not self._closed.is_set():
            self.response = response
            self._closed.set()


class SimPeers:
    """A simulated transport to the other controllers, which replaces the real peer connections."""

    def __init__(self, network: SimNetwork, member: str, get_controller: Callable[[str], Any]) -> None:
        """Create the transport from the controller `member` to peers that `get_controller` finds by name."""
        self._network, self.member, self._get_controller = network, member, get_controller

    def send(self, to: str, message: Message) -> None:
        """Encode a Raft message and send it to a peer as a datagram."""
        data = messages.encode(message)
        self._network.send_datagram(
            self.member, to, lambda: self._get_controller(to).deliver_raft_message(self.member, data)
        )

    def call(
        self, to: str, kind: str, payload: bytes, timeout_s: float, longer: TimeoutExtender | None = None
    ) -> bytes:
        """Call another controller and return its response. Raises `PeerError` if there is none.

        After a timeout, `longer` can return more seconds to wait.
        """
        exchange = SimExchange(self._network, self.member, to)
        if exchange.call(
            lambda connection: self._get_controller(to).handle_peer_call(self.member, kind, payload, connection),
            timeout_s,
            longer,
        ):
            if isinstance(exchange.response, PeerRemoteError):
                raise exchange.response
            response: bytes = exchange.response
            return response
        error_type = PeerUnreachableError if exchange.is_closed else PeerTimeoutError
        raise error_type(f"no answer from {to}", sent=exchange.maybe_delivered)

    def status(self) -> dict[str, Any]:
        """Return an empty status of the peer connections, because no trigger needs it in the simulation."""
        return {}

    def is_down(self, name: str) -> bool:
        """Return False, because a simulated host that crashes falls silent instead of refusing connections."""
        return False

    def set_members(self, members: dict[str, str]) -> None:
        """Do nothing, because simulated peers need no addresses."""
