"""Detection of clock skew between controllers.

All timestamps come from the leader's clock, so skew makes jobs end early or late after a failover. Each controller
periodically queries the others' time. A controller that differs from the majority is reported in the log and by `flurm
status`, and transfers leadership if it is the leader. Until then, a leader that is ahead delays job timeouts to match
the majority. Releases that do not report their time are ignored.
"""

import math
import threading
import time
from collections.abc import Container, Mapping

import structlog

from flurm.console.fleet import Fleet
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha.membership import Membership
from flurm.controller.published import ClockSkew
from flurm.util.threads import background_thread

COMPARE_INTERVAL_S = 5.0
MAX_SKEW_S = 5
"""Much longer than the query timeout, so that network latency is not mistaken for skew."""
TRANSFER_TIMEOUT_S = 2.0
TRANSFER_RETRY_DELAY_S = 600.0
"""The delay before another transfer to the same member.

It may have transferred leadership back because of its key, its disk or its own view of the clocks.
"""

log = structlog.get_logger(__name__)


def assess_clock_skew(ahead_s: Mapping[str, float], local_member: str, unreachable: Container[str] = ()) -> ClockSkew:
    """Return a warning about skewed clocks, and how far the local clock is ahead of the majority.

    `ahead_s` holds each member's offset from the local clock. The warning omits `unreachable` members.
    """
    reference, majority = _largest_agreeing_group(ahead_s, local_member)
    offsets_s = {name: round(ahead_s[name] - ahead_s[reference]) for name in sorted(ahead_s) if name not in majority}
    messages = [
        f"the clock of {name} is {abs(offset_s)} s {'ahead of' if offset_s > 0 else 'behind'} that of "
        f"{', '.join(majority)}"
        for name, offset_s in offsets_s.items()
        if name not in unreachable
    ]
    warning = (
        f"{', and '.join(messages)}: job times come from the leader's clock, so synchronize all controllers with NTP"
        if messages
        else ""
    )
    return ClockSkew(warning, max(0, offsets_s.get(local_member, 0)))


class ClockSkewMonitor:
    """A monitor that queries the other controllers' clocks and publishes the skew."""

    def __init__(self, system: ControllerSystem) -> None:
        """Prepare to compare the controllers' clocks. No query is sent before the first `tick`."""
        self._system, self._member = system, system.env.config.member_name
        self._origins_s: dict[str, float] = {}
        """Each member's time minus the local monotonic clock. It stays valid when the local time is set."""
        self._unreachable: set[str] = set()
        self._thread: threading.Thread | None = None
        self._last_query_s = -math.inf
        self._last_transfer_s: dict[str, float] = {}
        self._leader: str | None = None

    def tick(self) -> None:
        """Publish the current skew, and start a background query if one is due or the leader has changed."""
        published, now_s = self._system.env.published, time.monotonic()
        is_due = published.leader != self._leader or now_s > self._last_query_s + COMPARE_INTERVAL_S
        others = [name for name in published.members.members if name != self._member]
        if is_due and others and not (self._thread and self._thread.is_alive()):
            self._leader, self._last_query_s = published.leader, now_s
            self._thread = background_thread(
                "compares the clocks of the controllers", lambda: self._query_clocks(others)
            )
            self._thread.start()
        # Read this first, so that a clock step in between is counted twice instead of missed.
        origin_s = self._system.now_s() - self._system.monotonic_s()
        self._publish(
            assess_clock_skew(self._ahead_s(others), self._member, self._unreachable)._replace(origin_s=origin_s)
        )

    def _ahead_s(self, others: list[str]) -> dict[str, float]:
        """Return how many seconds each member's clock is ahead of the local one, where known."""
        local_origin_s, origins_s = self._system.env.clock.time() - time.monotonic(), self._origins_s
        return {name: origins_s[name] - local_origin_s for name in others if name in origins_s} | {self._member: 0.0}

    def _query_clocks(self, others: list[str]) -> None:
        """Query the other members' clocks, and transfer leadership if the local clock is skewed."""
        origins_s = {name: origin_s for name in others if (origin_s := self._query_origin_s(name)) is not None}
        # Keep the values of unreachable members, because elections happen when a member has died.
        self._origins_s, self._unreachable = self._origins_s | origins_s, set(others) - set(origins_s)
        self._transfer_leadership_if_skewed(others)

    def _transfer_leadership_if_skewed(self, others: list[str]) -> None:
        """If this leader's clock differs from most controllers', hand Raft leadership to one of those.

        `others` names the other controllers. Non-voters, unreachable controllers and recent transfer targets are
        skipped.
        """
        published, (_, majority) = (
            self._system.env.published,
            _largest_agreeing_group(self._ahead_s(others), self._member),
        )
        if published.leader != self._member or self._member in majority:
            return
        for name in majority:
            is_too_soon = time.monotonic() < self._last_transfer_s.get(name, -math.inf) + TRANSFER_RETRY_DELAY_S
            if name in published.members.voters and name not in self._unreachable and not is_too_soon:
                log.warning(
                    "the leader's clock differs from most controllers' clocks; transferring leadership", controller=name
                )
                if Membership(self._system).step_down(TRANSFER_TIMEOUT_S, name):
                    self._last_transfer_s[name] = time.monotonic()
                    return

    def _query_origin_s(self, member: str) -> float | None:
        """Return a member's time minus the local monotonic clock, or None without a prompt reply."""
        before_s = time.monotonic()
        info, after_s = Fleet(self._system).about(member), time.monotonic()
        # A long round trip means that this process was stalled.
        if info is None or after_s - before_s > MAX_SKEW_S / 2:
            return None
        return info.time_s - (before_s + after_s) / 2

    def _publish(self, clocks: ClockSkew) -> None:
        """Share the measured clock skew with the rest of the controller; log when it appears or ends."""
        published = self._system.env.published
        if clocks.warning and not published.clocks.warning:
            log.warning("the controllers' clocks differ", how=clocks.warning)
        elif published.clocks.warning and not clocks.warning:
            log.info("the clocks of all reachable controllers agree again")
        published.clocks = clocks


def _largest_agreeing_group(ahead_s: Mapping[str, float], local_member: str) -> tuple[str, list[str]]:
    """Return the controller whose clock agrees with the most controllers, and those controllers.

    `ahead_s` maps each name to its clock's offset. A tie is resolved in favor of `local_member`.
    """
    near = {
        name: [other for other in sorted(ahead_s) if abs(ahead_s[other] - ahead_s[name]) <= MAX_SKEW_S]
        for name in ahead_s
    }
    reference = max(sorted(near), key=lambda name: (len(near[name]), name == local_member))
    return reference, near[reference]
