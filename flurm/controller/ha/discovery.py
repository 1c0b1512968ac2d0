"""Peer discovery: a controller that hears from no leader asks its known peers for the membership.

A new controller knows only its configured `controllers`, and one that was down for a long time knows only the members
of that time. The leader may not be among them. Any peer that accepts the connection returns its latest membership. That
is used until the local log catches up with the peer's, after which the log is authoritative.
"""

import threading
import time
from collections.abc import Callable

import msgspec

from flurm.controller.peers import PeerError, Peers, Responder
from flurm.controller.published import Published
from flurm.util.threads import background_thread

MEMBERS_CALL = "members"
"""The peer call kind for membership queries."""
CALL_TIMEOUT_S = 1.0
DISCOVERY_DELAY_S = 0.5
"""Longer than an election takes."""


class MembershipInfo(msgspec.Struct, frozen=True):
    """The controllers' addresses according to a Raft log that ends at `last_term` and `last_index`."""

    last_term: int
    last_index: int
    addresses: dict[str, str]

    def is_newer_than(self, last_term: int, last_index: int) -> bool:
        """Return whether this membership comes from a log that is ahead of the given position."""
        return (self.last_term, self.last_index) > (last_term, last_index)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(MembershipInfo)


def serve_membership(published: Published, respond: Responder) -> None:
    """Reply to another controller with the current cluster membership."""
    status = published.consensus
    if status is None:
        respond.fail("this controller is still starting and does not know the cluster members yet")
        return
    respond(_encoder.encode(MembershipInfo(status.last_term, status.last_index, status.configuration.addresses)))


def fetch_membership(peers: Peers, name: str) -> MembershipInfo:
    """Ask another controller for its view of the membership. Raises PeerError or msgspec.DecodeError."""
    return _decoder.decode(peers.call(name, MEMBERS_CALL, b"", CALL_TIMEOUT_S))


class PeerDiscovery:
    """A periodic task that queries peers for the membership while no leader is known.

    Call `tick` from one thread. `on_discovered` receives each response on a background thread.
    """

    def __init__(self, peers: Peers, published: Published, on_discovered: Callable[[MembershipInfo], None]) -> None:
        """Set up the queries for the Raft membership that `tick` starts while no leader is known.

        `on_discovered` receives each peer's response on a background thread.
        """
        self._peers = peers
        self._published = published
        self._on_discovered = on_discovered
        self._no_leader_since_s: float | None = None
        self._thread: threading.Thread | None = None

    def tick(self) -> None:
        """Ask the peers for the Raft membership in the background if there has been no leader for a while."""
        now_s = time.monotonic()
        if self._published.leader is not None:
            self._no_leader_since_s = None
        elif self._no_leader_since_s is None:
            self._no_leader_since_s = now_s
        elif now_s - self._no_leader_since_s > DISCOVERY_DELAY_S and not (self._thread and self._thread.is_alive()):
            self._no_leader_since_s = now_s
            self._thread = background_thread("asks other controllers for the cluster membership", self._query_peers)
            self._thread.start()

    def _query_peers(self) -> None:
        """Ask each connected controller for its Raft membership, and pass each answer to the callback."""
        for name, peer in self._peers.status().items():
            if not peer.lanes["call"].connected:
                continue
            try:
                self._on_discovered(fetch_membership(self._peers, name))
            except PeerError, msgspec.DecodeError:
                continue  # The peer is leaving, or its release does not support the query.
