"""Synchronization primitives that stay consistent when Ctrl-C interrupts them.

Entering and leaving a `threading.Condition` runs Python code while the lock is held. An exception from a signal handler
at that point leaves it locked forever. This is likely in a thread that mostly submits calls.
"""

import contextlib
import threading
from operator import attrgetter

__all__ = ["SignalSafeCondition", "WakeupEvent"]


class SignalSafeCondition(threading.Condition):
    """A Condition whose `with` statement calls the lock's C methods, which signal handlers cannot interrupt."""

    def __init__(self) -> None:
        """Create the condition on its own reentrant lock, which a `with` statement acquires directly."""
        self._own_lock = threading.RLock()
        super().__init__(self._own_lock)

    __enter__ = property(attrgetter("_own_lock.__enter__"))
    __exit__ = property(attrgetter("_own_lock.__exit__"))


class WakeupEvent:
    """An auto-resetting event for one waiting thread. Setting it acquires no lock."""

    def __init__(self) -> None:
        """Create the event unset, so that the first `wait` blocks."""
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        """Wake the waiting thread. Repeated calls before it wakes count as one."""
        with contextlib.suppress(RuntimeError):
            self._lock.release()

    def wait(self, timeout_s: float) -> bool:
        """Wait until the event is set, and reset it. Return False on timeout."""
        return self._lock.acquire(timeout=timeout_s)
