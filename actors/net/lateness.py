"""Whether a controller's own copy of the state is no more than a moment old, so that reads may be answered from it.

It is where the controller has applied what a leader had committed a moment ago. It is not on one that was stopped,
suspended or cut off, or cannot write its log: that one would tell of jobs as they were, and deny those that came since.
"""

from __future__ import annotations

import time
from typing import Any

from actors.published import Published

MOMENT_S = 3.0
PAUSE_S = 1.5
"""Who has not looked for so long has stood still, and believes nothing for as long again: he hears old news first."""


class Lateness:
    """Keeps `Published.recent_until_s`; `clock` has what it uses of the module `time`."""

    def __init__(self, published: Published, clock: Any = time) -> None:
        self._published = published
        self._clock = clock
        self._looked_s = self._believes_s = clock.monotonic()
        self._wanted: tuple[int, float] | None = None
        """An entry that is yet to be applied, and when it was the last committed one."""
        published.recent_until_s = self._looked_s + MOMENT_S

    def look(self) -> None:
        """Several times in a moment."""
        published, now_s = self._published, self._clock.monotonic()
        if now_s - self._looked_s > PAUSE_S:
            self._believes_s = now_s + PAUSE_S
        self._looked_s = now_s
        if now_s < self._believes_s or published.is_diverged:
            return
        if published.in_charge:
            self._wanted = 0, now_s
        elif self._wanted is None and published.leader is not None and published.consensus is not None:
            self._wanted = published.consensus.known_commit, now_s
        if self._wanted is not None and published.cluster_index >= self._wanted[0]:
            published.recent_until_s, self._wanted = self._wanted[1] + MOMENT_S, None
