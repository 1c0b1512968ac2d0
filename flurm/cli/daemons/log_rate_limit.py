"""Rate limiting of repeated warnings and errors.

Any client can trigger most of them with a bad request, and the log must not fill the disk that holds the cluster state.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, MutableMapping
from typing import Any

import structlog

__all__ = ["MAX_REPEATS", "WINDOW_S", "LogRateLimiter"]

MAX_REPEATS, WINDOW_S = 1000, 60.0


class LogRateLimiter:
    """A structlog processor that passes each warning or error at most `MAX_REPEATS` times per `WINDOW_S`.

    The next occurrence that passes reports how many were dropped.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        """Start with no log events counted. `now_s` is the clock that times the rate limit's window."""
        self._now_s = now_s
        self._window_end_s = 0.0
        self._counts: Counter[str] = Counter()
        self._dropped: Counter[str] = Counter()

    def __call__(self, logger: Any, method: str, event_dict: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        """Return the event, or raise DropEvent if it exceeds the limit."""
        if event_dict.get("level") not in ("warning", "error"):
            return event_dict
        now_s, event = self._now_s(), str(event_dict.get("event"))
        if now_s >= self._window_end_s:
            self._window_end_s = now_s + WINDOW_S
            self._counts.clear()
        self._counts[event] += 1
        if self._counts[event] > MAX_REPEATS:
            self._dropped[event] += 1
            raise structlog.DropEvent
        dropped = self._dropped.pop(event, 0)
        return {**event_dict, "left_out": dropped} if dropped else event_dict
