"""Logs recurring warnings at most once a minute, because remote hosts can trigger them at any rate."""

import time
from collections.abc import Callable
from typing import Any

import structlog

from flurm.util.repeat_limiter import RepeatLimiter

INTERVAL_S = 60.0

WARN_DAYS, DAY_S = 30, 86400

log = structlog.get_logger(__name__)


class RateLimitedLog:
    """A thread-safe logger that suppresses repeated warnings."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """Start with no warnings logged. `clock` returns the seconds by which repeats are timed."""
        self._limiter = RepeatLimiter(1, INTERVAL_S, clock)

    def warn(self, event: str, *key: str, **fields: Any) -> None:
        """Log a warning, unless one with this key was logged within the last minute."""
        if (repeats := self._limiter.admit((event, *key))) is not None:
            log.warning(event, **fields, **({"repeated": repeats} if repeats else {}))

    def warn_if_expiring(self, name: str, expires_s: float, now_s: float) -> None:
        """Log a warning if a controller's certificate expires soon."""
        if expires_s - now_s < WARN_DAYS * DAY_S:
            days = int((expires_s - now_s) // DAY_S)
            self.warn("controller TLS certificate expires soon", name, peer=name, days=days, remedy="flurm cert renew")
