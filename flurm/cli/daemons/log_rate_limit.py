"""Rate limiting of repeated warnings and errors.

Any client can trigger most of them with a bad request, and the log must not fill the disk that holds the cluster state.
"""

import time
from collections.abc import Callable, MutableMapping
from typing import Any

import structlog

from flurm.util.repeat_limiter import RepeatLimiter

MAX_REPEATS, WINDOW_S = 1000, 60.0


class LogRateLimiter:
    """A structlog processor that passes each warning or error at most `MAX_REPEATS` times per `WINDOW_S`.

    The next occurrence that passes reports how many were dropped.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        """Start with no log events counted. `now_s` is the clock that times the rate limit's window."""
        self._limiter = RepeatLimiter(MAX_REPEATS, WINDOW_S, now_s)

    def __call__(self, logger: Any, method: str, event_dict: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        """Return the event, or raise DropEvent if it exceeds the limit."""
        if event_dict.get("level") not in ("warning", "error"):
            return event_dict
        if (dropped := self._limiter.admit(str(event_dict.get("event")))) is None:
            raise structlog.DropEvent
        return {**event_dict, "left_out": dropped} if dropped else event_dict
