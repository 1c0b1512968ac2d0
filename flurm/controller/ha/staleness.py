"""Bounds the staleness of reads that a controller serves from its own replica.

A replica is fresh if it has applied everything that the leader had committed a few seconds ago. A controller that was
stopped, suspended or partitioned, or that cannot write its log, is stale: it would report old job states and deny that
newer jobs exist.
"""

import time
from typing import Any

from flurm.controller.published import Published

MAX_STALENESS_S = 3.0
STALL_THRESHOLD_S = 1.5
"""A longer gap between ticks means that the process stalled.

It then distrusts its state for the same time, because it receives old messages first.
"""


class StalenessTracker:
    """A tracker that publishes until when the local replica is fresh enough to serve reads.

    `clock` stands in for the `time` module.
    """

    def __init__(self, published: Published, clock: Any = time) -> None:
        """Mark the local cluster state in `published` as fresh for an initial MAX_STALENESS_S.

        `clock` stands in for the `time` module.
        """
        self._published = published
        self._clock = clock
        self._last_tick_s = self._trusted_from_s = clock.monotonic()
        self._target: tuple[int, float] | None = None
        """A log index that is not yet applied, and the time at which it was the commit index."""
        published.recent_until_s = self._last_tick_s + MAX_STALENESS_S

    def tick(self) -> None:
        """Extend the freshness deadline if the replica has caught up. Call several times per `MAX_STALENESS_S`."""
        published, now_s = self._published, self._clock.monotonic()
        if now_s - self._last_tick_s > STALL_THRESHOLD_S:
            self._trusted_from_s = now_s + STALL_THRESHOLD_S
        self._last_tick_s = now_s
        if now_s < self._trusted_from_s or published.is_diverged:
            return
        if published.consensus is not None and published.consensus.is_contact_overdue:
            return  # Raft may wait longer than configured before it gives up on a leader.
        if published.is_active_leader:
            self._target = 0, now_s
        elif self._target is None and published.leader is not None and published.consensus is not None:
            self._target = published.consensus.known_commit, now_s
        if self._target is not None and published.cluster_index >= self._target[0]:
            published.recent_until_s, self._target = self._target[1] + MAX_STALENESS_S, None
