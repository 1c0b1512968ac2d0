"""Records the initial members of a new cluster in the Raft log.

Until then the membership exists only in the configuration files, and a controller restarted with different
`controllers` would form its own cluster. The leader records it once every initial member reports the same members and
addresses, so a mistake in a file can still be fixed by editing that file.
"""

import threading
import time

import msgspec

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha import discovery
from flurm.controller.names import CONSENSUS
from flurm.controller.peers import PeerError, Peers
from flurm.otp import OtpError, SystemPort
from flurm.raft.effects import Reject
from flurm.raft.events import ChangeMembership
from flurm.raft.records import Configuration, Role
from flurm.util.threads import background_thread

RETRY_DELAY_S = 1.0
TIMEOUT_S = 5.0


def record_membership(system: SystemPort[BaseEnvironment], members: Configuration) -> bool:
    """Write the unchanged membership to the Raft log and return whether that succeeded. Raises OtpError."""
    return not isinstance(system.call(CONSENSUS, ChangeMembership(members.voters, repeats=True), TIMEOUT_S), Reject)


class MembershipBootstrap:
    """A periodic task by which the leader writes a new cluster's initial members to the Raft log.

    Call `tick` from one thread.
    """

    def __init__(self, system: SystemPort[BaseEnvironment], peers: Peers) -> None:
        """Set up the recording of the initial Raft members. Nothing happens until `tick` is called."""
        self._system = system
        self._peers = peers
        self._next_attempt_s = 0.0
        self._thread: threading.Thread | None = None

    def tick(self) -> None:
        """On the leader, start a background attempt to write the initial members to the Raft log, if due."""
        status, now_s = self._system.env.published.consensus, time.monotonic()
        if status is None or status.role is not Role.LEADER or status.has_stored_members or len(status.voters) < 2:
            return
        if now_s >= self._next_attempt_s and not (self._thread and self._thread.is_alive()):
            self._next_attempt_s = now_s + RETRY_DELAY_S
            self._thread = background_thread(
                "records the initial cluster members in the Raft log",
                lambda: self._record_if_agreed(status.configuration),
            )
            self._thread.start()

    def _record_if_agreed(self, members: Configuration) -> None:
        """Write `members` to the Raft log if every other controller reports the same addresses."""
        others = sorted(members.members - {self._peers.member})
        try:
            if all(discovery.fetch_membership(self._peers, name).addresses == members.addresses for name in others):
                record_membership(self._system, members)
        except PeerError, OtpError, msgspec.DecodeError:
            return  # A member is not up yet, or its release does not support the query.
