"""Ways to wait that Ctrl-C leaves in order.

`with` a `threading.Condition` runs lines of Python while it has the lock, before the block and after. What a signal's
handler raises there leaves the lock taken for ever, and a thread that does little else but submit calls is often there.
"""

from __future__ import annotations

import contextlib
import threading
from operator import attrgetter

__all__ = ["Bell", "Condition"]


class Condition(threading.Condition):
    """`with` goes straight to the lock's own methods, which nothing interrupts."""

    def __init__(self) -> None:
        self._own_lock = threading.RLock()
        super().__init__(self._own_lock)

    __enter__ = property(attrgetter("_own_lock.__enter__"))
    __exit__ = property(attrgetter("_own_lock.__exit__"))


class Bell:
    """Wakes the one thread that listens. Who rings takes no lock."""

    def __init__(self) -> None:
        self._silence = threading.Lock()
        self._silence.acquire()

    def ring(self) -> None:
        """Twice is as once."""
        with contextlib.suppress(RuntimeError):
            self._silence.release()

    def has_rung(self, patience_s: float) -> bool:
        """Since this was last true, or within so long."""
        return self._silence.acquire(timeout=patience_s)
