"""Controllers compare their clocks: that of the leader dates everything, and any of them may lead next.

Each asks the others for their time now and then, and remembers that of members that are away: it is when one has died
that another is elected. Who differs from most is named in the log and by `flurm status`, and hands over where
it leads: what it starts would end early or late under the next. Until then, one that is ahead of a majority lets the
times of jobs run out as late as these would. Those of a release that tells no time are left out.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Container, Mapping

import structlog

from actors.environment import ControllerSystem
from actors.net.members import Members
from actors.published import Clocks
from flurm.console.fleet import Fleet
from flurm.threads import helper

__all__ = ["ClockWatch", "compared"]

COMPARE_S = 5.0
NEAR_S = 5
"""Far more than an answer may take (`fleet.ABOUT_S`), so a slow network is not taken for a wrong clock."""
HAND_OVER_S = 2.0
HAND_OVER_AGAIN_S = 600.0
"""To the same one. It may have handed back: for its key or its disk, or as it sees the clocks otherwise."""

log = structlog.get_logger(__name__)


def compared(ahead_s: Mapping[str, float], own: str, away: Container[str] = ()) -> Clocks:
    """What follows from how far each member's clock is ahead of that of `own`; those `away` are not blamed."""
    model, most = _most(ahead_s, own)
    off_s = {name: round(ahead_s[name] - ahead_s[model]) for name in sorted(ahead_s) if name not in most}
    said = [
        f"the clock of {name} is {abs(by_s)} s {'ahead of' if by_s > 0 else 'behind'} that of {', '.join(most)}"
        for name, by_s in off_s.items()
        if name not in away
    ]
    warning = (
        f"{', and '.join(said)}: job times come from the leader's clock, so synchronize all controllers with NTP"
        if said
        else ""
    )
    return Clocks(warning, max(0, off_s.get(own, 0)))


class ClockWatch:
    """Asks for the others' times, and publishes what follows from them."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system, self._member = system, system.env.config.member_name
        self._origins_s: dict[str, float] = {}
        """Each one's time less the monotonic clock here, which stays true when the time is set here."""
        self._away: set[str] = set()
        self._asking = threading.Lock()
        self._asked_s = -math.inf
        self._handed_over_s: dict[str, float] = {}
        self._leader: str | None = None

    def look(self) -> None:
        """Begin to ask where it is time, or somebody else leads; waits for nothing."""
        published, now_s = self._system.env.published, time.monotonic()
        is_due = published.leader != self._leader or now_s > self._asked_s + COMPARE_S
        others = [name for name in published.members.members if name != self._member]
        if is_due and others and self._asking.acquire(blocking=False):
            self._leader, self._asked_s = published.leader, now_s
            helper("compares the clocks of the controllers", lambda: self._ask(others)).start()
        origin_s = self._system.now_s() - self._system.monotonic_s()  # first: a step in between counts twice, not never
        self._publish(compared(self._ahead_s(others), self._member, self._away)._replace(origin_s=origin_s))

    def _ahead_s(self, others: list[str]) -> dict[str, float]:
        own_s, known = self._system.env.clock.time() - time.monotonic(), self._origins_s
        return {name: known[name] - own_s for name in others if name in known} | {self._member: 0.0}

    def _ask(self, others: list[str]) -> None:
        try:
            told = {name: origin_s for name in others if (origin_s := self._origin_s(name)) is not None}
            self._origins_s, self._away = self._origins_s | told, set(others) - set(told)
            self._hand_over_if_off(others)
        finally:
            self._asking.release()

    def _hand_over_if_off(self, others: list[str]) -> None:
        published, (_, most) = self._system.env.published, _most(self._ahead_s(others), self._member)
        if published.leader != self._member or self._member in most:
            return
        for name in most:
            is_too_soon = time.monotonic() < self._handed_over_s.get(name, -math.inf) + HAND_OVER_AGAIN_S
            if name in published.members.voters and name not in self._away and not is_too_soon:
                log.warning(
                    "the leader's clock differs from most controllers' clocks; transferring leadership", controller=name
                )
                if Members(self._system).hand_over(HAND_OVER_S, name):
                    self._handed_over_s[name] = time.monotonic()
                    return

    def _origin_s(self, member: str) -> float | None:
        before_s = time.monotonic()
        about, after_s = Fleet(self._system).about(member), time.monotonic()
        if about is None or about.time_s is None or after_s - before_s > NEAR_S / 2:  # this process has stood still
            return None
        return about.time_s - (before_s + after_s) / 2

    def _publish(self, found: Clocks) -> None:
        published = self._system.env.published
        if found.warning and not published.clocks.warning:
            log.warning("the controllers' clocks differ", how=found.warning)
        elif published.clocks.warning and not found.warning:
            log.info("the clocks of all reachable controllers agree again")
        published.clocks = found


def _most(ahead_s: Mapping[str, float], own: str) -> tuple[str, list[str]]:
    """The member to whose clock most are near, and these; of groups of one size, that of `own`."""
    near = {
        name: [other for other in sorted(ahead_s) if abs(ahead_s[other] - ahead_s[name]) <= NEAR_S] for name in ahead_s
    }
    model = max(sorted(near), key=lambda name: (len(near[name]), name == own))
    return model, near[model]
