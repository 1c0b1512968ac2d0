"""The members of a new cluster stand in its controllers' files alone, until the leader writes them to the log.

Before that, one that is restarted with other `controllers` would go on as a cluster of its own. They are written as
soon as every founder has answered and names the same members at the same addresses: so a slip in a file can still be
mended there.
"""

from __future__ import annotations

import threading
import time

import msgspec

from actors.names import CONSENSUS
from actors.net import introductions
from actors.net.peers import PeerError, Peers
from actors.surroundings import Surroundings
from flurm.otp import OtpError, SystemPort
from flurm.raft.effects import Reject
from flurm.raft.events import ChangeMembership
from flurm.raft.records import Configuration, Role
from flurm.threads import helper

AGAIN_S = 1.0
PATIENCE_S = 5.0


def write_down(system: SystemPort[Surroundings], members: Configuration) -> bool:
    """Write the members to the log as they are; returns whether that is done. Raises OtpError."""
    return not isinstance(system.call(CONSENSUS, ChangeMembership(members.voters, repeats=True), PATIENCE_S), Reject)


class Founding:
    """Has the members written where this controller leads; `look` from one thread."""

    def __init__(self, system: SystemPort[Surroundings], peers: Peers) -> None:
        self._system = system
        self._peers = peers
        self._again_s = 0.0
        self._trying: threading.Thread | None = None

    def look(self) -> None:
        """Try, where it is time; does not wait for the outcome."""
        status, now_s = self._system.env.published.consensus, time.monotonic()
        if status is None or status.role is not Role.LEADER or status.has_stored_members or len(status.voters) < 2:
            return
        if now_s >= self._again_s and not (self._trying and self._trying.is_alive()):
            self._again_s = now_s + AGAIN_S
            self._trying = helper(
                "records the initial cluster members in the Raft log", lambda: self._try(status.configuration)
            )
            self._trying.start()

    def _try(self, members: Configuration) -> None:
        others = sorted(members.members - {self._peers.member})
        try:
            if all(introductions.ask(self._peers, name).addresses == members.addresses for name in others):
                write_down(self._system, members)
        except (PeerError, OtpError, msgspec.DecodeError):
            return  # one is not up yet, or is of a release that does not tell
