"""Throttling of background work, so that it does not compete with requests for the GIL.

A thread that computes without pause delays every other thread by a switch interval at each handoff, and a job start has
dozens of handoffs. Long loops therefore call `yield_cpu` or iterate through `yielding`. These sleep regularly on a
thread that is inside `throttled`, and do nothing elsewhere, so the same code runs at full speed when a user waits.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

__all__ = ["PauseTimer", "backing_off", "throttled", "yield_cpu", "yielding"]

SLICE_S = 0.002
"""The CPU time that a throttled thread may use between two pauses."""
CPU_SHARE = 1 / 3
MAX_PAUSE_S = 0.1
BACKOFF_SLICE_S = 0.02
"""The time after which a long query checks whether it competes with other threads."""

T = TypeVar("T")


class PauseTimer:
    """The total time that throttled work has slept, which does not count toward its cost."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Measure pauses on `clock`, which must be the one that times the work. In a simulation it is virtual."""
        self._clock = clock
        self.total_s = 0.0

    def sleep(self, duration_s: float) -> None:
        """Sleep, and add the elapsed time to the total."""
        started_s = self._clock()
        time.sleep(duration_s)
        self.total_s += self._clock() - started_s


class _Throttle(threading.local):
    """The calling thread's current time slice. `on_progress` is None unless the thread is throttled."""

    on_progress: Callable[[], object] | None = None
    pauses: PauseTimer | None = None
    start_cpu_s = 0.0
    start_s = 0.0

    def begin_slice(self) -> None:
        """Start measuring the thread's CPU time and the elapsed time from now."""
        self.start_cpu_s, self.start_s = time.thread_time(), time.monotonic()


_throttle = _Throttle()


@contextlib.contextmanager
def throttled(on_progress: Callable[[], object] = lambda: None, pauses: PauseTimer | None = None) -> Iterator[None]:
    """Limit this thread to CPU_SHARE of a core during the block, and call `on_progress` after each slice."""
    outer = _throttle.on_progress, _throttle.pauses
    _throttle.on_progress, _throttle.pauses = on_progress, pauses
    _throttle.begin_slice()
    try:
        yield
    finally:
        _throttle.on_progress, _throttle.pauses = outer


def yield_cpu() -> None:
    """Pause if this thread is throttled and has used up its time slice. Do not call this with a lock held."""
    if _throttle.on_progress is None or (used_s := time.thread_time() - _throttle.start_cpu_s) < SLICE_S:
        return
    _throttle.on_progress()
    # Time spent waiting for the GIL or a disk counts as a pause.
    if (pause_s := used_s / CPU_SHARE - (time.monotonic() - _throttle.start_s)) > 0:
        sleep = _throttle.pauses.sleep if _throttle.pauses else time.sleep
        sleep(min(pause_s, MAX_PAUSE_S))
    _throttle.begin_slice()


def yielding(items: Iterable[T], every: int = 100) -> Iterator[T]:
    """Iterate over `items`, and call `yield_cpu` each time that `every` of them have been processed."""
    for count, item in enumerate(items, 1):
        yield item
        if count % every == 0:
            yield_cpu()


def backing_off(items: Iterable[T]) -> Iterator[T]:
    """Iterate for a long query, at full speed unless the thread waits for the GIL longer than it computes.

    It then sleeps for as long as it has waited. Otherwise several such queries would slow every handoff between the
    other threads, until short requests pile up and Raft heartbeats are late.
    """
    start_s, start_cpu_s = time.monotonic(), time.thread_time()
    for item in items:
        if (elapsed_s := time.monotonic() - start_s) >= BACKOFF_SLICE_S:
            if (waited_s := elapsed_s - (time.thread_time() - start_cpu_s)) > elapsed_s / 2:
                time.sleep(min(waited_s, MAX_PAUSE_S))
            start_s, start_cpu_s = time.monotonic(), time.thread_time()
        yield item
