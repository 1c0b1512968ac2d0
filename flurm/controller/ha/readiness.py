"""Decides whether a controller in a multi-controller cluster accepts clients.

A controller is ready once it is a member, knows the leader, and has applied everything that was committed when it first
heard from that leader. Clients therefore never wait on a controller that is still joining or catching up. It stops
accepting clients when it is removed or has had no quorum for a while, since the others may have one. A refused client
tries the next controller.
"""

import time
from typing import Any

import structlog

from flurm.controller.peers import Peers
from flurm.controller.published import Published
from flurm.net.server.listener import Listener

QUORUM_TIMEOUT_S = 1.5

log = structlog.get_logger(__name__)


class ReadinessGate:
    """A check that opens or closes the client listener according to this controller's readiness.

    `clock` stands in for the `time` module.
    """

    def __init__(self, member: str, listener: Listener, peers: Peers, published: Published, clock: Any = time) -> None:
        """Set up the check that opens and closes the client `listener` of the controller named `member`.

        The listener is untouched until `tick` is called. `clock` stands in for the `time` module.
        """
        self._member = member
        self._listener = listener
        self._peers = peers
        self._published = published
        self._clock = clock
        self._target_index: int | None = None
        """The log index to apply before accepting clients, or None until a leader is known."""
        self._is_caught_up = False
        self._no_quorum_since_s: float | None = None

    def tick(self) -> None:
        """Start or stop accepting clients according to the current membership, quorum and log position."""
        if not self._published.has_vote(self._member):
            self._target_index, self._is_caught_up = None, False
            self._refuse_clients("this controller is not a voting member of the cluster; refusing clients")
        elif self._published.is_diverged:
            self._refuse_clients("this controller's state has diverged from the other controllers; refusing clients")
        elif (consensus := self._published.consensus) is not None and consensus.has_conflict:
            self._refuse_clients("this controller's Raft log conflicts with the leader's; refusing clients")
        elif self._published.leader is None and not self._has_quorum():
            self._on_no_quorum()
        else:
            self._no_quorum_since_s = None
            self._published.is_alone = False
            self._is_caught_up = self._is_caught_up or (self._has_caught_up() and self._published.has_live_version)
            if self._is_caught_up and not self._listener.is_open:
                self._listener.open()
                log.info("accepting client requests")

    def _has_caught_up(self) -> bool:
        """Return whether this controller leads, or has applied what was committed when it found a leader."""
        if self._published.is_active_leader:
            return True
        consensus = self._published.consensus
        if self._target_index is None and consensus is not None and consensus.leader not in (None, self._member):
            self._target_index = consensus.known_commit
        return self._target_index is not None and self._published.cluster_index >= self._target_index

    def _on_no_quorum(self) -> None:
        """Refuse clients once the quorum has been missing for `QUORUM_TIMEOUT_S`."""
        now_s = self._clock.monotonic()
        if self._no_quorum_since_s is None:
            self._no_quorum_since_s = now_s
        elif now_s - self._no_quorum_since_s > QUORUM_TIMEOUT_S:
            self._refuse_clients("cannot reach a majority of the controllers; refusing clients")
            self._published.is_alone = True  # Set last, or rejected clients would reconnect immediately.

    def _refuse_clients(self, reason: str) -> None:
        """Stop accepting client connections, and log `reason` if they were accepted until now."""
        if self._listener.refuse():
            log.warning(reason)

    def _has_quorum(self) -> bool:
        """Return whether this controller and the peers heard from recently are a majority of Raft voters.

        During a membership change, this must hold for both the old and the new voters.
        """
        members = self._published.members
        reachable = {self._member}
        for name, peer in self._peers.status().items():
            if peer.heard_s_ago is not None and peer.heard_s_ago < QUORUM_TIMEOUT_S:
                reachable.add(name)
        return all(
            len(reachable & set(voters)) * 2 > len(voters) for voters in (members.voters, members.outgoing) if voters
        )
