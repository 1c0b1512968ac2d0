"""Makes a leader step down if its authentication key differs from the majority's.

Nodes and clients would reject such a leader. Raft can still elect it, because controllers authenticate each other with
certificates. Each controller compares keys periodically and caches those of unreachable members, since elections happen
just when a member has died. If no key has a majority, any controller may lead, so a key can be rotated one controller
at a time.
"""

import math
import threading
import time
from collections.abc import Mapping, Sequence

import structlog

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.config_sync import ConfigSync
from flurm.controller.ha.membership import Membership
from flurm.otp import SystemPort
from flurm.util.threads import background_thread

COMPARE_INTERVAL_S = 5.0
TRANSFER_TIMEOUT_S = 2.0
UNCONFIRMED_TRANSFER_INTERVAL_S = 4.0
"""The minimum time between transfers that rely on cached keys.

Two controllers with conflicting caches would otherwise pass leadership back and forth continuously.
"""

log = structlog.get_logger(__name__)


def majority_with_other_key(member: str, keys: Mapping[str, bytes], voters: Sequence[str]) -> list[str]:
    """Return the majority of voters that share a key different from `member`'s, or an empty list."""
    for key in set(keys.values()) - {keys[member]} if member in keys else ():
        holders = [name for name in voters if keys.get(name) == key]
        if len(holders) * 2 > len(voters):
            return holders
    return []


class KeyMismatchMonitor:
    """A periodic check that transfers leadership if this leader's authentication key is in the minority."""

    def __init__(self, system: SystemPort[BaseEnvironment]) -> None:
        """Set up the comparison of the controllers' authentication keys, which `tick` starts."""
        self._system, self._member = system, system.env.config.member_name
        self._keys: dict[str, bytes] = {}
        self._thread: threading.Thread | None = None
        self._compared_s = self._unconfirmed_transfer_s = -math.inf
        self._leader: str | None = None

    def tick(self) -> None:
        """Start a background key comparison if one is due or the leader has changed."""
        leader, now_s = self._system.env.published.leader, time.monotonic()
        is_due = leader != self._leader or now_s > self._compared_s + COMPARE_INTERVAL_S
        if is_due and leader is not None and not (self._thread and self._thread.is_alive()):
            self._leader, self._compared_s = leader, now_s
            self._thread = background_thread("compares the authentication keys of the controllers", self._compare)
            self._thread.start()

    def _compare(self) -> None:
        """Compare the voters' authentication keys, and step down if a majority differs from this leader.

        Unreachable voters count with their last known keys.
        """
        voters = self._system.env.published.members.voters
        current_keys = ConfigSync(self._system.env).key_fingerprints(voters)
        self._keys = {name: key for name, key in self._keys.items() if name in voters} | current_keys
        majority = majority_with_other_key(self._member, self._keys, voters)
        if majority and self._system.env.published.leader == self._member:
            self._step_down(
                majority,
                current_keys,
                is_confirmed=bool(majority_with_other_key(self._member, current_keys, voters)),
            )

    def _step_down(self, majority: list[str], current_keys: Mapping[str, bytes], *, is_confirmed: bool) -> None:
        """Transfer leadership to a reachable one of the controllers that share the majority's key.

        `current_keys` has the key fingerprints of those that just answered. Transfers are rate-limited unless
        `is_confirmed`, which means that these answers alone show the majority.
        """
        if not is_confirmed and self._compared_s < self._unconfirmed_transfer_s + UNCONFIRMED_TRANSFER_INTERVAL_S:
            return
        log.error(
            "authentication key differs from that of most controllers; transferring leadership", controllers=majority
        )
        for name in majority:
            if name in current_keys and Membership(self._system).step_down(TRANSFER_TIMEOUT_S, name):
                self._leader = None
                self._unconfirmed_transfer_s = self._unconfirmed_transfer_s if is_confirmed else self._compared_s
                return
