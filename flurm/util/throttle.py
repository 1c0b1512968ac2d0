"""Throttling of background work, so that it does not compete with requests for the GIL.

A thread that computes without pause delays every other thread by a switch interval at each handoff, and a job start has
dozens of handoffs. Long loops therefore call `yield_cpu` or iterate through `yielding`. These sleep regularly on a
thread that is inside `throttled`, and do nothing elsewhere, so the same code runs at full speed when a user waits.

Long queries iterate through `backing_off` instead. They have one budget in common, which applies only while the process
has other work.
"""

import contextlib
import gc
import threading
import time
from collections.abc import Callable, Iterable, Iterator

from flurm.util.threads import blocking_section

SLICE_S = 0.002
"""The CPU time that a throttled thread may use between two pauses."""
CPU_SHARE = 1 / 3
MAX_PAUSE_S = 0.1
BACKOFF_SLICE_S = 0.01
"""The time after which a long query checks whether it competes with other work."""
MAX_BALANCE_S = 0.1
"""The most CPU time that long queries can owe to other work, or save up. A query of half this time need not pause."""
PROBE_S = 0.003
MIN_OTHER_WORK_S = 0.001
"""A pause ends when the process uses less CPU time than this during a sleep of PROBE_S."""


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
    blocks: tuple[tuple[Callable[[], object], PauseTimer | None], ...] = ()
    """The arguments of the `throttled` blocks that have not ended, oldest first."""
    start_cpu_s = 0.0
    start_s = 0.0

    def begin_slice(self) -> None:
        """Start measuring the thread's CPU time and the elapsed time from now."""
        self.start_cpu_s, self.start_s = time.thread_time(), time.monotonic()


class _SharedPace:
    """The schedule that limits all throttled threads together to CPU_SHARE of a core."""

    def __init__(self) -> None:
        """Start with no pause due."""
        self._resume_s = 0.0

    def pause_after(self, start_s: float, used_s: float, now_s: float) -> float:
        """Return the pause after a slice that began at `start_s`. A race between threads only shortens one pause."""
        self._resume_s = min(max(self._resume_s, start_s) + used_s / CPU_SHARE, now_s + MAX_PAUSE_S)
        return self._resume_s - now_s


_throttle, _pace = _Throttle(), _SharedPace()


@contextlib.contextmanager
def throttled(on_progress: Callable[[], object] = lambda: None, pauses: PauseTimer | None = None) -> Iterator[None]:
    """Share CPU_SHARE of a core with the other throttled threads, and call `on_progress` after each slice."""
    _throttle.on_progress, _throttle.pauses = block = on_progress, pauses
    _throttle.blocks += (block,)
    _throttle.begin_slice()
    try:
        yield
    finally:
        # In a simulation, all actors share one thread, so their blocks can end in any order.
        _throttle.blocks = tuple(other for other in _throttle.blocks if other is not block)
        _throttle.on_progress, _throttle.pauses = _throttle.blocks[-1] if _throttle.blocks else (None, None)


def yield_cpu() -> None:
    """Pause if this thread is throttled and has used up its time slice. Do not call this with a lock held."""
    if _throttle.on_progress is None or (used_s := time.thread_time() - _throttle.start_cpu_s) < SLICE_S:
        return
    _throttle.on_progress()
    # Time spent waiting for the GIL or a disk counts as a pause.
    if (pause_s := _pace.pause_after(_throttle.start_s, used_s, time.monotonic())) > 0:
        sleep = _throttle.pauses.sleep if _throttle.pauses else time.sleep
        sleep(min(pause_s, MAX_PAUSE_S))
    _throttle.begin_slice()


def yielding[T](items: Iterable[T], every: int = 100) -> Iterator[T]:
    """Iterate over `items`, and call `yield_cpu` each time that `every` of them have been processed."""
    for count, item in enumerate(items, 1):
        yield item
        if count % every == 0:
            yield_cpu()


class _QueryBudget:
    """The account that limits all long queries together to CPU_SHARE of the CPU time of a busy process.

    It counts CPU time and not elapsed time, so waiting for a busy host causes no pauses.
    """

    def __init__(self) -> None:
        """Start with no debt."""
        self._lock = threading.Lock()
        self._process_cpu_s = self._debt_s = 0.0
        self._other_work_s = 0.0
        """The CPU time since the last pause that no query has reported."""

    def charge(self, used_s: float) -> None:
        """Report the CPU time of a query's slice, and pause until other work has had its share or has finished."""
        with blocking_section(), self._lock:  # While one query pauses, the others stop here.
            self._other_work_s = max(0.0, self._other_work_s + self._update_debt(used_s) - used_s)
            deadline_s = time.monotonic() + MAX_PAUSE_S
            while self._debt_s > 0 and self._other_work_s >= MIN_OTHER_WORK_S and time.monotonic() < deadline_s:
                time.sleep(PROBE_S)
                self._other_work_s = self._update_debt(0.0)
            if self._debt_s <= 0:
                self._other_work_s = 0.0

    def _update_debt(self, used_s: float) -> float:
        """Account for a query's CPU time, and return that of the whole process since the previous call."""
        total_s = time.process_time() - self._process_cpu_s
        self._process_cpu_s += total_s
        self._debt_s = max(-MAX_BALANCE_S, min(self._debt_s + used_s / CPU_SHARE - total_s, MAX_BALANCE_S))
        return total_s


_query_budget: _QueryBudget | None = _QueryBudget()


def stop_backing_off() -> None:
    """Let long queries run at full speed, in a process that has no more urgent work."""
    global _query_budget
    _query_budget = None


def backing_off[T](items: Iterable[T]) -> Iterator[T]:
    """Iterate for a long query, pausing while the process has other work. Do not nest such loops.

    Otherwise several queries would slow every handoff between the other threads, until short requests pile up and Raft
    heartbeats are late.
    """
    start_s, start_cpu_s = time.monotonic(), time.thread_time()
    for item in items:
        if _query_budget is not None and time.monotonic() - start_s >= BACKOFF_SLICE_S:
            # Replacing cache entries frees as many objects as it creates, so the collector would meet them all at once.
            if gc.isenabled():
                gc.collect(0)
            _query_budget.charge(time.thread_time() - start_cpu_s)
            start_s, start_cpu_s = time.monotonic(), time.thread_time()
        yield item


class LargeDict[K, T](dict[K, T]):
    """A dict that frees its values one at a time. A plain dict holds the GIL until it has freed them all."""

    __slots__ = ()

    def __del__(self) -> None:
        """Empty the dict in a loop that other threads can interrupt."""
        while self:
            self.popitem()
