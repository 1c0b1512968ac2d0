"""The clock of a step's running time."""

import time
from collections.abc import Callable


class RunClock:
    """A monotonic clock that starts with the step and stands still while the step is suspended or frozen."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        """Start the clock at zero."""
        self._monotonic = monotonic
        self._counted_s, self._since_s = 0.0, monotonic()
        self._reasons: set[str] = set()

    @property
    def is_paused(self) -> bool:
        """Whether the clock stands still."""
        return bool(self._reasons)

    def now_s(self) -> float:
        """Return for how long the step has been allowed to run."""
        return self._counted_s + (0 if self._reasons else self._monotonic() - self._since_s)

    def pause(self, reason: str) -> None:
        """Stop the clock until `resume` is called with the same reason, such as "suspended" or "frozen"."""
        self._counted_s = self.now_s()
        self._reasons.add(reason)

    def resume(self, reason: str) -> None:
        """Withdraw one reason for the pause. The clock runs again when none is left."""
        if reason in self._reasons:
            self._reasons.remove(reason)
            self._since_s = self._monotonic()
