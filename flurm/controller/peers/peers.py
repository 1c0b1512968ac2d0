"""The entry point for exchanging Raft messages and calls with the cluster's other controllers."""

import ssl
import threading
import time
from collections.abc import Callable

import msgspec
import structlog

import flurm.controller.peers.wire as wire
from flurm.config import TlsFiles
from flurm.controller.peers.calls import PeerUnreachableError, Responder, TimeoutExtender
from flurm.controller.peers.connection import LaneCounters, PeerConnection
from flurm.controller.peers.frames import CallRequest, Frame, FrameDecoder, FrameError, Lane, RaftFrame, encode
from flurm.controller.peers.identity import TlsIdentity
from flurm.controller.peers.link import Link, PeerContext
from flurm.controller.peers.listener import PeerListener
from flurm.controller.peers.outbox import Outbox
from flurm.controller.peers.rate_limited_log import RateLimitedLog
from flurm.raft.messages import InstallSnapshot, Message

JOIN_TIMEOUT_S = 3.0

MessageHandler = Callable[[str, Message], None]
CallHandler = Callable[[str, str, bytes, Responder], None]

log = structlog.get_logger(__name__)


class LaneStatus(msgspec.Struct, frozen=True):
    """Statistics of one class of traffic (Raft, snapshots or calls) with another controller.

    `connects` counts connections made, and `waiting` queued frames.
    """

    connected: bool
    sent: int
    received: int
    dropped: int
    connects: int
    bytes_sent: int
    bytes_received: int
    waiting: int
    last_error: str


class PeerStatus(msgspec.Struct, frozen=True):
    """The connection status of another controller.

    `heard_s_ago` is None if nothing was ever received. `certificate_until_s` is the certificate's expiry time, or 0 if
    unknown.
    """

    name: str
    address: str
    heard_s_ago: float | None
    certificate_until_s: int
    lanes: dict[str, LaneStatus]


class _Peer(msgspec.Struct, frozen=True, eq=False):
    """The outbound and inbound connections with one other controller, by class of traffic."""

    address: str
    links: dict[Lane, Link]
    counters: dict[Lane, LaneCounters]
    incoming: dict[Lane, PeerConnection]


class Peers:
    """The transport to all other controllers. The application owns it, so it outlives actor restarts.

    `deliver(sender, message)` is called for each Raft message, and `serve(sender, kind, payload, respond)` for each
    request. Both run on the connection's reader thread and must not block.
    """

    def __init__(
        self,
        member: str,
        cluster: str,
        tls: TlsFiles,
        host: str,
        port: int,
        *,
        deliver: MessageHandler,
        serve: CallHandler,
        in_each_family: bool = False,
    ) -> None:
        """Load the certificate of the controller `member`, and bind its port for other controllers.

        After `start`, `deliver` receives each Raft message and `serve` each request. Neither may block. Raises
        CertificateError or OSError.
        """
        self.member, self.cluster = member, cluster
        self.deliver, self.serve = deliver, serve
        self._context = PeerContext(TlsIdentity(tls, cluster, member), RateLimitedLog())
        self._peers: dict[str, _Peer] = {}
        self._lock = threading.Lock()
        self._started = self._closed = False
        self.knows_members: Callable[[], bool] = lambda: True
        """Returns whether the membership is known yet. It comes from the Raft log, which takes time to read."""
        self._listener = PeerListener(
            self._context, host, port, self._members, self._serve_inbound, in_each_family=in_each_family
        )
        self.address = self._listener.address

    def _members(self) -> frozenset[str] | None:
        """Return the names of the controllers that may connect, or None while the membership is unknown."""
        return frozenset(self._peers) if self.knows_members() else None

    def start(self) -> None:
        """Connect to the members and start accepting their connections."""
        self._context.warnings.warn_if_expiring(self.member, self.certificate_until_s, time.time())
        with self._lock:
            self._started = True
            for peer in self._peers.values():
                _start_links(peer)
        self._listener.start()

    def close(self) -> None:
        """Close all connections and stop their threads."""
        self._closed = True
        self._listener.close()
        peers = list(self._peers.values())
        self.set_members({})
        deadline_s = time.monotonic() + JOIN_TIMEOUT_S
        for peer in peers:
            for link in peer.links.values():
                link.join(max(deadline_s - time.monotonic(), 0.0))

    def set_members(self, members: dict[str, str]) -> None:
        """Set the membership, a map from name to "host:port" that may include this controller.

        Connections to removed or moved members are closed asynchronously.
        """
        addresses = {name: address for name, address in members.items() if name != self.member}
        with self._lock:
            removed = {name: peer for name, peer in self._peers.items() if addresses.get(name) != peer.address}
            added = {
                name: self._make_peer(name, addresses[name])
                for name in addresses.keys() - (self._peers.keys() - removed.keys())
            }
            self._peers = {name: peer for name, peer in self._peers.items() if name not in removed} | added
            if self._started:
                for peer in added.values():
                    _start_links(peer)
        for peer in removed.values():
            _disconnect(peer)

    def send(self, to: str, message: Message) -> None:
        """Send a Raft message on a best-effort basis. Never blocks, or raises for an unreachable member."""
        peer = self._peers.get(to)
        if peer is None:
            return
        lane = Lane.BULK if isinstance(message, InstallSnapshot) else Lane.RAFT
        try:
            data = encode(RaftFrame(message))  # type: ignore[arg-type]
        except FrameError as error:
            peer.counters[lane].dropped += 1
            self._context.warnings.warn(
                "cannot encode a Raft message for another controller; dropping it", to, peer=to, reason=str(error)
            )
            return
        peer.links[lane].send(data)

    def call(
        self, to: str, kind: str, payload: bytes, timeout_s: float, longer: TimeoutExtender | None = None
    ) -> bytes:
        """Call member `to` and return its response, waiting `timeout_s` plus any time from `longer`.

        Raises PeerUnreachableError, PeerTimeoutError, PeerRemoteError, or FrameError if the payload is too large.
        """
        peer = self._peers.get(to)
        if peer is None:
            raise PeerUnreachableError(f"{to} is not a member", sent=False)
        return peer.links[Lane.CALL].call(kind, payload, timeout_s, longer)

    def call_at(self, to: str, address: str, kind: str, payload: bytes, timeout_s: float) -> bytes:
        """Call the controller at `address`, which need not be a member. Raises the same errors as `call`."""
        if (peer := self._peers.get(to)) is not None and peer.address == address:
            return self.call(to, kind, payload, timeout_s)  # A peer accepts only one connection from us per lane.
        link = Link(self._context, to, address, Lane.CALL, LaneCounters())
        link.start()
        try:
            return link.call(kind, payload, timeout_s)
        finally:
            link.close()
            link.join(JOIN_TIMEOUT_S)

    @property
    def certificate_until_s(self) -> int:
        """The expiry time of this controller's certificate, as a Unix timestamp."""
        return self._context.tls.contexts().expires_s

    def status(self) -> dict[str, PeerStatus]:
        """Return the connection status of each other controller, by name."""
        return {name: _peer_status(name, peer) for name, peer in self._peers.items()}

    def is_down(self, name: str) -> bool:
        """Return whether a controller's host refuses connections, which it never does for one that is only slow."""
        peer = self._peers.get(name)
        return peer is not None and peer.links[Lane.RAFT].is_refused

    def certificate_errors(self) -> dict[str, str]:
        """Return the error for each running peer that cannot be reached because of a rejected certificate."""
        return {
            name: reason for name, peer in self._peers.items() if (reason := peer.links[Lane.RAFT].certificate_error)
        }

    def _make_peer(self, name: str, address: str) -> _Peer:
        """Create the counters and the unstarted outbound connections for another controller."""
        counters = {lane: LaneCounters() for lane in Lane}
        links = {lane: Link(self._context, name, address, lane, counters[lane]) for lane in Lane}
        return _Peer(address, links, counters, {})

    def _serve_inbound(self, tls: ssl.SSLSocket, name: str, lane: Lane) -> None:
        """Serve an authenticated inbound connection on the calling thread until it closes."""
        limits = wire.LIMITS[lane]
        with self._lock:
            peer = self._peers.get(name)
            if peer is None:
                tls.close()
                return
            outbox = Outbox(limits.max_frames, limits.max_bytes, drop_oldest=False)
            connection = PeerConnection(tls, outbox, peer.counters[lane], limits.keepalive, FrameDecoder())
            previous = peer.incoming.get(lane)
            peer.incoming[lane] = connection
        if previous is not None:
            previous.close("the other controller opened a new connection that replaces this one")
        for link in peer.links.values():
            link.reconnect_now()
        reason = connection.run(lambda frame: self._receive(name, lane, frame, connection))
        with self._lock:
            if peer.incoming.get(lane) is connection:
                del peer.incoming[lane]
        if not self._closed:
            self._context.warnings.warn(
                "connection from another controller closed", name, lane.value, peer=name, lane=lane.value, reason=reason
            )

    def _receive(self, name: str, lane: Lane, frame: Frame, connection: PeerConnection) -> None:
        """Dispatch an inbound frame. Raises FrameError if it is not allowed on this connection."""
        if self._closed:
            raise FrameError("this controller closed the connection")
        if name not in self._peers:  # Its connections are closed asynchronously.
            raise FrameError("the other controller is no longer a member of the cluster")
        match frame:
            case RaftFrame(message) if lane is not Lane.CALL:
                if message.sender != name:
                    raise FrameError(f"controller {name!r} sent a message that claims to be from {message.sender!r}")
                self._deliver(name, message)
            case CallRequest(call_id, kind, payload) if lane is Lane.CALL:
                self._handle_call(name, kind, payload, Responder(call_id, connection))
            case _:
                raise FrameError(f"unexpected {type(frame).__name__} frame on this controller connection")

    def _deliver(self, name: str, message: Message) -> None:
        """Pass a Raft message to the handler. An exception loses the message but keeps the connection open."""
        try:
            self.deliver(name, message)
        except Exception:
            log.exception(
                "unexpected error while handling a Raft message from another controller",
                peer=name,
                message=type(message).__name__,
            )

    def _handle_call(self, name: str, kind: str, payload: bytes, respond: Responder) -> None:
        """Pass a request from the controller `name` to the handler. An exception fails only that call."""
        try:
            self.serve(name, kind, payload, respond)
        except Exception as error:
            log.exception("unexpected error while handling a request from another controller", peer=name, kind=kind)
            respond.fail(repr(error))


def _start_links(peer: _Peer) -> None:
    """Start the threads that maintain the outbound connections to another controller."""
    for link in peer.links.values():
        link.start()


def _disconnect(peer: _Peer) -> None:
    """Close all outbound and inbound connections with another controller, without waiting."""
    for link in peer.links.values():
        link.close()
    for connection in list(peer.incoming.values()):
        connection.close("the other controller is no longer a member of the cluster")


def _peer_status(name: str, peer: _Peer) -> PeerStatus:
    """Summarize the last contact, certificate expiry and traffic of the controller `name`."""
    received_s = [
        counters.last_received_s for counters in peer.counters.values() if counters.last_received_s is not None
    ]
    ago_s = time.monotonic() - max(received_s) if received_s else None
    expires_s = max(link.certificate_expires_s for link in peer.links.values())
    lanes = {lane.value: _lane_status(peer.links[lane], peer.counters[lane]) for lane in Lane}
    return PeerStatus(name, peer.address, ago_s, expires_s, lanes)


def _lane_status(link: Link, counters: LaneCounters) -> LaneStatus:
    """Return the connection state and statistics of one class of traffic with another controller."""
    return LaneStatus(
        link.is_connected, counters.sent, counters.received, counters.dropped + link.outbox.dropped, counters.connects,
        counters.bytes_sent, counters.bytes_received, len(link.outbox), "" if link.is_connected else link.last_error,
    )  # fmt: skip
