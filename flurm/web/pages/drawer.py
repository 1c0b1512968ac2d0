"""Pages are made by the interpreter that also runs the cluster: one at a time, users in turn, and with rests between.

All strangers count as one user, so however many they are, who has logged in waits for one page of theirs.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread

__all__ = ["Drawer"]

SHARE = 1 / 3
"""Of a processor, in the long run."""
BURST_S = 5.0
"""So much processor time is given without a rest, after a quiet while."""

_T = TypeVar("_T")


class Drawer:
    """For the coroutines of one event loop."""

    def __init__(self) -> None:
        self._thread = anyio.CapacityLimiter(1)
        self._desk = anyio.Lock()
        self._turns: WeakValueDictionary[int, anyio.Lock] = WeakValueDictionary()
        self._rested_s = float("-inf")

    async def do(self, uid: int, make: Callable[[], _T]) -> tuple[_T, float]:
        """What a function gives that computes and does not wait, and the processor time that it took."""
        cost_s = 0.0

        def timed() -> _T:
            nonlocal cost_s
            began_s = time.thread_time()
            try:
                return make()
            finally:
                cost_s = time.thread_time() - began_s
                self._rested_s = max(self._rested_s, time.monotonic() - BURST_S / SHARE) + cost_s / SHARE

        async with self._turns.setdefault(uid, anyio.Lock()), self._desk:
            await anyio.sleep(max(0.0, self._rested_s - time.monotonic()))
            return await anyio.to_thread.run_sync(timed, limiter=self._thread), cost_s
