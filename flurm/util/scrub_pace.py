"""How often and how fast a machine rereads the users' files that it stores."""

import time
from collections.abc import Callable

INTERVAL_S = 7 * 86400
DUTY_CYCLE, SLICE_S = 0.2, 0.02
"""The share of its time in which a pass reads, and how long it reads at a stretch."""


def is_due(last_s: float) -> bool:
    """Return whether it is time for the next pass, also if the clock has been set back."""
    return abs(time.time() - last_s) >= INTERVAL_S


class Pacer:
    """A function that sleeps for a multiple of the time since its last sleep."""

    def __init__(self, sleep: Callable[[float], None] = time.sleep) -> None:
        """Start the first slice. `sleep` may raise an exception to end the work."""
        self._sleep, self._since_s = sleep, time.monotonic()

    def __call__(self) -> None:
        """Sleep if a slice has been used up."""
        if (worked_s := time.monotonic() - self._since_s) >= SLICE_S:
            self._sleep(worked_s * (1 - DUTY_CYCLE) / DUTY_CYCLE)
            self._since_s = time.monotonic()
