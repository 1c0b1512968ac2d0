"""The count behind the rate limits of repeated log messages."""

import threading
from collections.abc import Callable, Hashable

MAX_KEYS = 256
"""The number of keys tracked. Beyond it, the least recent is forgotten and may pass again early."""


class RepeatLimiter:
    """A thread-safe limit on how often each key passes within a window of time."""

    def __init__(self, max_repeats: int, window_s: float, clock: Callable[[], float]) -> None:
        """Start with nothing counted. A key's window begins with its first occurrence."""
        self._max_repeats, self._window_s, self._clock = max_repeats, window_s, clock
        self._windows: dict[Hashable, tuple[float, int]] = {}  # (start, occurrences)
        self._lock = threading.RLock()  # A signal handler or a finalizer may log too.

    def admit(self, key: Hashable) -> int | None:
        """Count an occurrence. Return None if it exceeds the limit, or else how many did since the last that passed."""
        now_s, dropped = self._clock(), 0
        with self._lock:
            start_s, count = self._windows.pop(key, (now_s, 0))
            if now_s - start_s >= self._window_s:
                start_s, count, dropped = now_s, 0, max(0, count - self._max_repeats)
            self._windows[key] = start_s, count + 1
            if len(self._windows) > MAX_KEYS:
                del self._windows[next(iter(self._windows))]
        return dropped if count < self._max_repeats else None
