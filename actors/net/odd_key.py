"""A controller whose key is not that of the majority does not stay the leader: nodes and clients would refuse it.

Controllers prove themselves to each other by certificates, so Raft knows nothing of the key, and may elect such a one.
It then hands over. Each controller compares keys now and then, and remembers those of members that are away: it is when
one has died that another is elected. Where no key has a majority anybody leads, so a key can be changed one by one.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Mapping, Sequence

import structlog

from actors.net.configurations import Configurations
from actors.net.members import Members
from actors.surroundings import Surroundings
from flurm.otp import SystemPort
from flurm.threads import helper

__all__ = ["OddKey", "outvoting"]

COMPARE_S = 5.0
HAND_OVER_S = 2.0
FROM_MEMORY_S = 4.0
"""It hands over no more often for keys that it only remembers: two that remember otherwise would do nothing else."""

log = structlog.get_logger(__name__)


def outvoting(member: str, keys: Mapping[str, bytes], voters: Sequence[str]) -> list[str]:
    """The majority of the voters that has one key, where `member` has another; else nobody."""
    for key in set(keys.values()) - {keys[member]} if member in keys else ():
        having = [name for name in voters if keys.get(name) == key]
        if len(having) * 2 > len(voters):
            return having
    return []


class OddKey:
    """Compares keys, and hands over."""

    def __init__(self, system: SystemPort[Surroundings]) -> None:
        self._system, self._member = system, system.env.config.member_name
        self._keys: dict[str, bytes] = {}
        self._comparing = threading.Lock()
        self._compared_s = self._from_memory_s = -math.inf
        self._leader: str | None = None

    def look(self) -> None:
        """Begin to compare where it is time, or somebody else leads; waits for nothing."""
        leader, now_s = self._system.env.published.leader, time.monotonic()
        is_due = leader != self._leader or now_s > self._compared_s + COMPARE_S
        if is_due and leader is not None and self._comparing.acquire(blocking=False):
            self._leader, self._compared_s = leader, now_s
            helper("compares the authentication keys of the controllers", self._compare).start()

    def _compare(self) -> None:
        try:
            voters = self._system.env.published.members.voters
            told = Configurations(self._system.env).keys_of(voters)
            self._keys = {name: key for name, key in self._keys.items() if name in voters} | told
            majority = outvoting(self._member, self._keys, voters)
            if majority and self._system.env.published.leader == self._member:
                self._hand_over(majority, told, is_sure=bool(outvoting(self._member, told, voters)))
        finally:
            self._comparing.release()

    def _hand_over(self, majority: list[str], told: Mapping[str, bytes], *, is_sure: bool) -> None:
        if not is_sure and self._compared_s < self._from_memory_s + FROM_MEMORY_S:
            return
        log.error(
            "authentication key differs from that of most controllers; transferring leadership", controllers=majority
        )
        for name in majority:
            if name in told and Members(self._system).hand_over(HAND_OVER_S, name):
                self._leader = None
                self._from_memory_s = self._from_memory_s if is_sure else self._compared_s
                return
