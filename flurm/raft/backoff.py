"""Election timeouts that grow on a slow host and return to the configured values afterwards.

Each member multiplies its timeouts by a factor. The factor grows on evidence that members are slow rather than dead:

- A heartbeat, a majority's reply or the member's own timer is late.
- A leader or a majority that the member gave up on turns out to be alive.
- Several elections in a row produce no leader.

A crash is no such evidence, so repeated crashes do not slow down failover. The factor halves every minute, and it is
ignored while the leader is known to be down.

Safety never depends on the factor. Leases use the configured timeout, and ``Timing.max_candidacy_ms`` bounds the time
for which votes count.
"""

import msgspec

from flurm.raft.limits import Timing

GROWTH = 3.0
"""The most by which one event multiplies the factor, so that a single long pause has a small effect."""
HALF_LIFE_MS = 60_000
DELAY_MARGIN = 8
"""The milliseconds of timeout per millisecond of unusual delay. The longest delays far exceed the typical ones."""
FAST_CAMPAIGNS = 2
"""The number of elections in a row that need no backoff, because healthy members also split their votes at times."""


class Backoff(msgspec.Struct):
    """The factor by which one Raft member extends its timeouts, and the evidence that it is waiting for."""

    timing: Timing
    factor: float = 1.0
    decayed_ms: int = 0
    is_leader_down: bool = False
    """Whether the last leader's process is known to have ended."""
    campaigns: int = 0
    """The number of elections that this member has started since it last knew a leader."""
    suspected_term: int | None = None
    """The term in which this member last gave up on the leader or, as the leader, on its followers."""

    def extend(self, timeout_ms: int) -> int:
        """Return the timeout that currently replaces a configured one."""
        return timeout_ms if self.is_leader_down else int(timeout_ms * self.factor)

    def decay(self, now_ms: int) -> None:
        """Reduce the factor for the time since the last call."""
        self.factor = max(1.0, self.factor * 0.5 ** ((now_ms - self.decayed_ms) / HALF_LIFE_MS))
        self.decayed_ms = now_ms

    def record_delay(self, delay_ms: int) -> None:
        """Allow for a message or timer that was late. A third of the minimum election timeout is normal."""
        shortest_ms = self.timing.election_ms[0]
        if 3 * delay_ms > shortest_ms:
            self._grow_to(1 + DELAY_MARGIN * (delay_ms / shortest_ms - 1 / 3))

    def record_late_message(self, term: int) -> None:
        """Back off if a replication message of ``term`` shows that this member gave up on that term too early."""
        if term == self.suspected_term:
            self.suspected_term = None
            self._grow_to(GROWTH * self.factor)

    def record_campaign(self) -> None:
        """Count an election, and back off if the previous ones had no result."""
        self.campaigns += 1
        if self.campaigns > FAST_CAMPAIGNS:
            self.is_leader_down = False
            self._grow_to(GROWTH * self.factor)

    def record_leader(self) -> None:
        """Note that the cluster has a running leader."""
        self.campaigns, self.is_leader_down = 0, False

    def _grow_to(self, factor: float) -> None:
        """Raise the factor towards ``factor``, within the limits on one step and on the election timeout."""
        limit = self.timing.max_election_ms / self.timing.election_ms[1]
        self.factor = max(self.factor, min(factor, GROWTH * self.factor, limit))
