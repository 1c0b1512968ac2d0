"""Who belongs to the cluster, asked of the controllers that one knows by one that hears of no leader.

A newcomer knows those alone that its `controllers` name, and one that was away for long those of that time; the leader
may be neither. Whoever lets the asker in tells it the newest members. They count until its log reaches as far as the
log of who told: from then on the log says who belongs to the cluster.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

import msgspec

from actors.net.peers import Answer, PeerError, Peers
from actors.published import Published
from flurm.threads import helper

CALL = "members"
"""The kind of these calls on the peers' wire."""
ASK_S = 1.0
LOST_S = 0.5
"""Elections take less."""


class Introduction(msgspec.Struct, frozen=True):
    """The members and where they listen, as a log says that ends with the entry `last_index` of `last_term`."""

    last_term: int
    last_index: int
    addresses: dict[str, str]

    def is_newer_than(self, last_term: int, last_index: int) -> bool:
        """Whether a log that ends there may not know these members yet."""
        return (self.last_term, self.last_index) > (last_term, last_index)


_encoder = msgspec.msgpack.Encoder()
_introductions = msgspec.msgpack.Decoder(Introduction)


def serve(published: Published, answer: Answer) -> None:
    """Tell another controller who belongs to the cluster."""
    status = published.consensus
    if status is None:
        answer.fail("this controller is still starting and does not know the cluster members yet")
        return
    answer(_encoder.encode(Introduction(status.last_term, status.last_index, status.configuration.addresses)))


def ask(peers: Peers, name: str) -> Introduction:
    """Who belongs to the cluster, as another controller has it. Raises PeerError, msgspec.DecodeError."""
    return _introductions.decode(peers.call(name, CALL, b"", ASK_S))


class Introductions:
    """Asks the others whenever no leader has been heard of for a while; `look` from one thread."""

    def __init__(self, peers: Peers, published: Published, tell: Callable[[Introduction], None]) -> None:
        """`tell` is given what others say, in a thread of its own."""
        self._peers = peers
        self._published = published
        self._tell = tell
        self._lost_since_s: float | None = None
        self._asking: threading.Thread | None = None

    def look(self) -> None:
        """Ask, where it is time; does not wait for the answer."""
        now_s = time.monotonic()
        if self._published.leader is not None:
            self._lost_since_s = None
        elif self._lost_since_s is None:
            self._lost_since_s = now_s
        elif now_s - self._lost_since_s > LOST_S and not (self._asking and self._asking.is_alive()):
            self._lost_since_s = now_s
            self._asking = helper("asks other controllers for the cluster membership", self._ask_all)
            self._asking.start()

    def _ask_all(self) -> None:
        for name, peer in self._peers.status().items():
            if not peer.lanes["call"].connected:
                continue
            try:
                self._tell(ask(self._peers, name))
            except (PeerError, msgspec.DecodeError):
                continue  # one that is just leaving, or of a release that does not tell
