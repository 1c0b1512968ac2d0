"""Adapts the interpreter's thread switch interval to the number of threads that wait for the GIL.

The dispatcher releases the GIL in every system call, about 50 times between a job's end and the next launch. While
another thread computes, getting it back takes one interval each time, so the interval should be short. But every
waiting thread also wakes up once per interval, and with dozens of them these wakeups would use all of the CPU.
"""

from typing import Final

__all__ = ["MAX_INTERVAL_S", "MIN_INTERVAL_S", "next_interval_s"]

MIN_INTERVAL_S: Final = 0.0002
MAX_INTERVAL_S: Final = 0.002
WAKEUPS_PER_S: Final = 20_000
"""The intended limit for all waiting threads together."""
SMOOTHING: Final = 0.25


def next_interval_s(interval_s: float, waited_s: float) -> float:
    """Return the switch interval to use after one thread has waited `waited_s` for the GIL."""
    waiting_threads = waited_s / interval_s
    target_s = min(waiting_threads / WAKEUPS_PER_S, 2 * MAX_INTERVAL_S)  # One long C call must not count for much.
    return min(max(interval_s + SMOOTHING * (target_s - interval_s), MIN_INTERVAL_S), MAX_INTERVAL_S)
