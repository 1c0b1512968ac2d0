"""Logs recurring warnings at most once a minute, because remote hosts can trigger them at any rate."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import structlog

INTERVAL_S = 60.0
MAX_KEYS = 256
"""The number of distinct warnings tracked. Beyond it, the oldest is discarded and may be logged again early."""

WARN_DAYS, DAY_S = 30, 86400

log = structlog.get_logger(__name__)


class RateLimitedLog:
    """A thread-safe logger that suppresses repeated warnings."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """Start with no warnings logged. `clock` returns the seconds by which repeats are timed."""
        self._clock = clock
        self._history: dict[tuple[str, ...], tuple[float, int]] = {}  # (time last logged, repeats since)
        self._lock = threading.Lock()

    def warn(self, event: str, *key: str, **fields: Any) -> None:
        """Log a warning, unless one with this key was logged within the last minute."""
        now_s = self._clock()
        with self._lock:
            logged_s, repeats = self._history.pop((event, *key), (-INTERVAL_S, 0))
            is_due = now_s - logged_s >= INTERVAL_S
            self._history[(event, *key)] = (now_s, 0) if is_due else (logged_s, repeats + 1)
            if len(self._history) > MAX_KEYS:
                del self._history[next(iter(self._history))]
        if is_due:
            log.warning(event, **fields, **({"repeated": repeats} if repeats else {}))

    def warn_if_expiring(self, name: str, expires_s: float, now_s: float) -> None:
        """Log a warning if a controller's certificate expires soon."""
        if expires_s - now_s < WARN_DAYS * DAY_S:
            days = int((expires_s - now_s) // DAY_S)
            self.warn("controller TLS certificate expires soon", name, peer=name, days=days, remedy="flurm cert renew")
