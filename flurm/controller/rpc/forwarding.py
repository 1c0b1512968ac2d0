"""Transparent forwarding of client requests from a follower to the active leader.

The follower authenticates the client, and the leader trusts the result because only members can use peer connections.
Each request has a unique ID. If the leader fails or steps down before it responds, the request goes to the next leader
with the same ID. The cluster deduplicates by ID (`flurm.core.request_dedup`), so it does not matter whether the first
attempt was committed.

Without a leader, a request waits as long as the client would (`message_timeout`), or until this controller is known to
have no quorum. The client then gets a standby error and tries the next controller. If the leader is unknown or
unreachable, the other members are asked to relay the request, because two partitioned controllers may both reach a
third.
"""

import itertools
import os
import queue
import random
import threading
import time
from collections.abc import Callable
from typing import Any

import msgspec
import structlog
from msgspec.structs import replace

from flurm.controller.peers import FrameError, PeerError, Peers, PeerTimeoutError
from flurm.controller.published import Published
from protocol.auth.identity import Origin
from protocol.chunked_body import Body

FORWARD_CALL = "slurm"
"""The peer call kind for forwarded requests."""
LIVENESS_CALL = "still there"
"""The peer call kind that checks whether a slow controller is alive and knows a leader."""
POLL_INTERVAL_S = 0.005
CATCH_UP_TIMEOUT_S = 2.0
LIVENESS_INTERVAL_S = 1.0
"""How long a controller may work on a request before its liveness is checked."""
LIVENESS_TIMEOUT_S = 0.5
"""How long the liveness check may take before another route is tried."""
MAX_LIVENESS_TIMEOUT_S = 2.0
"""On a slow host, that time grows with the election timeout up to this limit."""
BACKOFF_S = 3.0
"""How long a controller is avoided after a timeout."""
RELAY_DELAY_S = 0.4
"""Longer than an election takes."""
MARGIN_S = 1.0
"""Leaves time to respond before the client times out."""

log = structlog.get_logger(__name__)


class NoLeaderError(Exception):
    """No controller accepted the request in time. `maybe_executed` is set if one had started on it."""

    def __init__(self, message: str, maybe_executed: bool = False) -> None:
        """Record that no leader accepted a request. `maybe_executed` is set if one had started on it."""
        super().__init__(message)
        self.maybe_executed = maybe_executed


class RequestTooLargeError(Exception):
    """The request is too large to forward to another controller."""


class ForwardedRequest(msgspec.Struct, frozen=True):
    """A client's raw request, with the identity and address that the receiving controller established."""

    request_id: str
    data: bytes
    uid: int
    gid: int
    peer: tuple[str, int]
    may_forward: bool = msgspec.field(default=False, name="may_pass_on")
    """Whether a receiver that is not the active leader may forward the request again."""
    is_local: bool = msgspec.field(default=False, name="began_here")
    """Whether it arrived at this controller over HTTP, and so may be routed like a direct client request."""
    is_retry: bool = msgspec.field(default=False, name="is_repeated")
    """Whether an earlier attempt may still be executed, in which case the client must not be asked to retry."""
    is_from_gateway: bool = False
    """Whether a local request is from the gateway, whose clients decode only Slurm's messages."""
    user_name: str | None = None
    """The user's name on the host that the request came from, which the receiver compares with its own."""
    origin: Origin | None = None
    """The host whose ids are in `data` and belong in the reply. `uid` and `gid` are already cluster ids."""
    is_from_outside: bool = False
    """Whether the first controller got it over HTTP or from its gateway."""

    def __repr__(self) -> str:
        """Describe the request for a crash report or a trace, without its content, which may hold secrets."""
        return f"ForwardedRequest({self.request_id!r}, uid={self.uid}, peer={self.peer!r}, bytes={len(self.data)})"


class ForwardedResponse(msgspec.Struct, frozen=True):
    """Another controller's response to a forwarded request.

    `accepted` is false if that controller is not the active leader, and `maybe_executed` then says whether the request
    may have taken effect anyway. `index` is the responder's applied log index.
    """

    accepted: bool = msgspec.field(name="taken")
    parts: tuple[bytes, bytes] | None = None
    """The reply frame, or None to close the client's connection without a reply."""
    index: int = 0
    maybe_executed: bool = msgspec.field(default=False, name="begun")


_encoder = msgspec.msgpack.Encoder()
_request_decoder = msgspec.msgpack.Decoder(ForwardedRequest)
_response_decoder = msgspec.msgpack.Decoder(ForwardedResponse)


class RequestIdGenerator:
    """A source of cluster-wide unique request IDs: member name, random process token and counter."""

    def __init__(self, member: str) -> None:
        """Start a sequence of request IDs prefixed with the controller name `member` and a random token."""
        self._prefix = f"{member}/{os.urandom(6).hex()}/"
        self._counter = itertools.count()

    def next(self) -> str:
        """Return a new request ID."""
        return f"{self._prefix}{next(self._counter)}"


class Forwarder:
    """A thread-safe client with which a follower forwards Slurm requests to the leading controller.

    `timeout_s` returns the current client timeout. `clock` stands in for the `time` module.
    """

    def __init__(
        self, member: str, peers: Peers, published: Published, timeout_s: Callable[[], float], clock: Any = time
    ) -> None:
        """Set up the forwarding of client requests from the controller named `member` to the Raft leader.

        `timeout_s` returns the current client timeout. `clock` stands in for the `time` module.
        """
        self._member = member
        self._peers = peers
        self._published = published
        self._clock = clock
        self._timeout_s = timeout_s
        self._backoff_until_s: dict[str, float] = {}
        self._last_relay: str | None = None
        self.forwarded = 0
        self.repeated = 0

    def forward(self, request: ForwardedRequest, allow_relay: bool) -> ForwardedResponse | None:
        """Forward a request and return the leader's response, or None if this controller became the leader.

        With `allow_relay`, another follower may be asked to relay it. Raises NoLeaderError or RequestTooLargeError.
        """
        self.forwarded += 1
        start_s, timeout_s = self._clock.monotonic(), max(self._timeout_s() - MARGIN_S, MARGIN_S)
        deadline_s = start_s + timeout_s
        attempts, maybe_executed = 0, False
        while not (self._published.is_alone or self._is_removed()) and self._clock.monotonic() < deadline_s:
            if self._published.is_active_leader:
                return None
            leader = self._published.leader
            if leader is not None and leader not in self._unresponsive_members():
                response = self._send_to(leader, request, deadline_s)
            elif allow_relay and (peer := self._choose_relay(leader, self._clock.monotonic() - start_s)):
                response = self._send_to(peer, replace(request, may_forward=True), deadline_s)
                self._last_relay = peer if response.accepted else None
            else:
                self._clock.sleep(POLL_INTERVAL_S)
                continue
            attempts, maybe_executed = attempts + 1, maybe_executed or response.maybe_executed
            if response.accepted:
                self.repeated += attempts > 1
                self._catch_up(response.index)
                return response
            request = replace(request, is_retry=True) if maybe_executed else request
            self._clock.sleep(POLL_INTERVAL_S)
        raise NoLeaderError(request.request_id, maybe_executed)

    def _is_removed(self) -> bool:
        """Return whether this controller has lost its vote, after which the leader no longer takes its calls."""
        return bool(self._published.members.voters) and not self._published.has_vote(self._member)

    def _unresponsive_members(self) -> set[str]:
        """Return the names of the controllers that recently timed out on a forwarded request."""
        now_s = self._clock.monotonic()
        return {name for name, until_s in self._backoff_until_s.copy().items() if until_s > now_s}

    def _choose_relay(self, leader: str | None, waited_s: float) -> str | None:
        """Return a follower through which to relay a request to the leader, or None to keep waiting.

        The last one that worked is preferred.
        """
        others = self._published.members.members - {self._member, leader} - self._unresponsive_members()
        if self._last_relay in others:
            return self._last_relay
        if not others or (leader is None and waited_s < RELAY_DELAY_S):
            return None
        return random.choice(sorted(others))  # noqa: S311  # Spreads retries over the members.

    def _send_to(self, peer: str, request: ForwardedRequest, deadline_s: float) -> ForwardedResponse:
        """Send a request to one member. The response is not accepted if it is unreachable or not the leader.

        A request can be slow, for example in a `job_submit` script, so the wait continues while the member passes
        liveness checks. Raises RequestTooLargeError.
        """

        def next_wait_s() -> float:
            """Return the seconds to wait for a forwarded request until the next liveness check or the deadline."""
            return min(deadline_s - self._clock.monotonic(), LIVENESS_INTERVAL_S)

        def extend_timeout_s() -> float:
            """Return how much longer to wait for a forwarded request, or 0 if its controller seems dead."""
            return next_wait_s() if self._is_alive(peer) else 0

        try:
            return _response_decoder.decode(
                self._peers.call(peer, FORWARD_CALL, _encoder.encode(request), next_wait_s(), extend_timeout_s)
            )
        except PeerTimeoutError as error:
            self._backoff_until_s[peer] = self._clock.monotonic() + BACKOFF_S
            return ForwardedResponse(False, maybe_executed=error.sent)
        except PeerError as error:
            log.debug("controller did not answer a forwarded request", controller=peer, reason=str(error))
            return ForwardedResponse(False, maybe_executed=error.sent)
        except FrameError as error:
            log.warning("request is too large to forward to the leader", reason=str(error))
            raise RequestTooLargeError from error

    def _is_alive(self, peer: str) -> bool:
        """Return whether the controller `peer` responds and knows a Raft leader."""
        status = self._published.consensus
        timeout_s = min(LIVENESS_TIMEOUT_S * (status.timeout_factor if status else 1), MAX_LIVENESS_TIMEOUT_S)
        try:
            return bool(self._peers.call(peer, LIVENESS_CALL, b"", timeout_s))
        except PeerError:
            return False

    def _catch_up(self, index: int) -> None:
        """Wait briefly until this controller has applied `index`, so that the client can read its own write."""
        deadline_s = self._clock.monotonic() + CATCH_UP_TIMEOUT_S
        while self._published.leader and self._published.cluster_index < index and self._clock.monotonic() < deadline_s:
            self._clock.sleep(0.001)


class ForwardedConnection:
    """A stand-in for the client's socket that sends the handler's reply to the forwarding controller."""

    def __init__(self, request: ForwardedRequest, respond: Callable[[bytes], None], published: Published) -> None:
        """Stand in for the client socket of a forwarded `request`. `respond` takes the encoded response.

        `published` supplies the applied Raft index that accompanies the reply.
        """
        self.request = request
        self._respond = respond
        self._published = published
        self._lock = threading.Lock()
        self._responded = False

    def send(self, parts: tuple[bytes, Body]) -> None:
        """Send the reply frame for the client."""
        self._respond_once(ForwardedResponse(True, (parts[0], bytes(parts[1])), self._published.cluster_index))

    def refuse(self, maybe_executed: bool = False) -> None:
        """Report that this controller is not the active leader, and whether it had started on the request."""
        self._respond_once(ForwardedResponse(False, maybe_executed=maybe_executed))

    def close(self) -> None:
        """Close the client's connection without a reply, unless one was already sent."""
        self._respond_once(ForwardedResponse(True, None, self._published.cluster_index))

    def _respond_once(self, response: ForwardedResponse) -> None:
        """Send a response to the controller that forwarded the request, unless one was already sent."""
        with self._lock:
            if self._responded:
                return
            self._responded = True
        self._respond(_encoder.encode(response))


class LocalConnection(ForwardedConnection):
    """A stand-in for the client's socket for a request from this process, whose reply is not encoded or copied."""

    def __init__(self, request: ForwardedRequest, published: Published) -> None:
        """Stand in for the client socket of `request`."""
        self.replies: queue.SimpleQueue[tuple[bytes, Body] | None] = queue.SimpleQueue()
        """The first item is the reply frame, or None if the request was refused or closed without one."""
        super().__init__(request, lambda _: self.replies.put(None), published)

    def send(self, parts: tuple[bytes, Body]) -> None:
        """Pass the reply frame to the waiting thread."""
        self.replies.put(parts)


def liveness_response(published: Published) -> bytes:
    """Return the response to a liveness check: the known leader's name, or empty bytes."""
    return (published.leader or "").encode()


def decode_request(payload: bytes) -> ForwardedRequest:
    """Decode a request forwarded by another controller. Raises msgspec.DecodeError."""
    return _request_decoder.decode(payload)
