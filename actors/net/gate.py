"""Whether a controller of several serves clients: whoever is not served is refused, and asks the next controller.

It begins to serve once it belongs to the cluster, knows who leads, and has applied what was committed when it first
heard of that. So no client waits for a newcomer that is yet to be added, or still getting the log. It stops when it
belongs to the cluster no more, or has reached no majority for a while: the others may have one.
"""

from __future__ import annotations

import time
from typing import Any

import structlog

from actors.net.listener import Listener
from actors.net.peers import Peers
from actors.published import Published

ALONE_S = 1.5

log = structlog.get_logger(__name__)


class Gate:
    """Opens and shuts the listener of `member`; `clock` has what it uses of the module `time`."""

    def __init__(self, member: str, listener: Listener, peers: Peers, published: Published, clock: Any = time) -> None:
        self._member = member
        self._listener = listener
        self._peers = peers
        self._published = published
        self._clock = clock
        self._wanted_index: int | None = None
        """What has to be applied before clients are served; None: no leader has been heard of."""
        self._is_current = False
        self._alone_since_s: float | None = None

    def look(self) -> None:
        """Open or shut it, as things are now."""
        if not self._published.has_vote(self._member):
            self._wanted_index, self._is_current = None, False
            self._shut("this controller is not a voting member of the cluster; refusing clients")
        elif self._published.is_diverged:
            self._shut("this controller's state has diverged from the other controllers; refusing clients")
        elif self._published.leader is None and not self._reaches_majority():
            self._is_alone()
        else:
            self._alone_since_s = None
            self._published.is_alone = False
            self._is_current = self._is_current or self._has_caught_up()
            if self._is_current and not self._listener.is_open:
                self._listener.open()
                log.info("accepting client requests")

    def _has_caught_up(self) -> bool:
        if self._published.in_charge:
            return True
        consensus = self._published.consensus
        if self._wanted_index is None and consensus is not None and consensus.leader not in (None, self._member):
            self._wanted_index = consensus.known_commit
        return self._wanted_index is not None and self._published.cluster_index >= self._wanted_index

    def _is_alone(self) -> None:
        now_s = self._clock.monotonic()
        if self._alone_since_s is None:
            self._alone_since_s = now_s
        elif now_s - self._alone_since_s > ALONE_S:
            self._shut("cannot reach a majority of the controllers; refusing clients")
            self._published.is_alone = True  # after that: who is sent away now would come back at once

    def _shut(self, why: str) -> None:
        if self._listener.refuse():
            log.warning(why)

    def _reaches_majority(self) -> bool:
        members = self._published.members
        heard = {self._member}
        for name, peer in self._peers.status().items():
            if peer.heard_s_ago is not None and peer.heard_s_ago < ALONE_S:
                heard.add(name)
        return all(len(heard & set(each)) * 2 > len(each) for each in (members.voters, members.outgoing) if each)
