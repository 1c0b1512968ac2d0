"""Fair, CPU-limited scheduling of page rendering.

Pages are rendered in the interpreter that also runs the cluster, so they run one at a time, alternate between users and
are throttled. All anonymous users count as one, so together they delay a logged-in user by only one page.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread

__all__ = ["RenderQueue"]

MAX_CPU_SHARE = 1 / 3
"""The long-term fraction of one CPU that rendering may use."""
BURST_S = 5.0
"""The CPU time available without throttling after an idle period."""

_T = TypeVar("_T")


class RenderQueue:
    """A queue that renders one page at a time within a CPU budget. Use it from one event loop."""

    def __init__(self) -> None:
        """Create an idle queue that renders web pages on one thread, with its full CPU budget."""
        self._thread = anyio.CapacityLimiter(1)
        self._render_lock = anyio.Lock()
        self._user_locks: WeakValueDictionary[int, anyio.Lock] = WeakValueDictionary()
        self._next_start_s = float("-inf")

    async def run(self, uid: int, compute: Callable[[], _T]) -> tuple[_T, float]:
        """Run page rendering work in a thread, and return (result, CPU seconds used).

        Calls run one at a time, alternate between users and wait for the CPU budget, so `compute` must not block.
        """
        cost_s = 0.0

        def run_and_charge() -> _T:
            """Call the function and charge its CPU time to the rendering budget."""
            nonlocal cost_s
            started_s = time.thread_time()
            try:
                return compute()
            finally:
                cost_s = time.thread_time() - started_s
                self._next_start_s = (
                    max(self._next_start_s, time.monotonic() - BURST_S / MAX_CPU_SHARE) + cost_s / MAX_CPU_SHARE
                )

        async with self._user_locks.setdefault(uid, anyio.Lock()), self._render_lock:
            await anyio.sleep(max(0.0, self._next_start_s - time.monotonic()))
            return await anyio.to_thread.run_sync(run_and_charge, limiter=self._thread), cost_s
