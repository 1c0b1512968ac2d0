"""Fair, CPU-limited scheduling of page rendering.

Pages are rendered in the interpreter that also runs the cluster or serves its listings, so they run one at a time,
alternate between callers and are throttled. Anonymous visitors take turns among themselves, so together they delay a
logged-in user by only one page. A caller may use the whole long-term share, but only part of the burst, which leaves
the rest to the others.
"""

import contextlib
import time
from collections.abc import Callable
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread

from flurm.net.server.http_callers import MAX_LEVELS, Caller, groups_of
from flurm.util.work_time import work_time_s
from flurm.web.limits import CpuBudget

MAX_CPU_SHARE = 1 / 3
"""The long-term fraction of one CPU that rendering may use."""
BURST_S = 5.0
"""The CPU time that a caller can use without throttling after an idle period."""
GROUP_RESERVE_S = 1.0
"""How much more each group that contains the caller can use."""


class RenderQueue:
    """A queue that renders one page at a time within a CPU budget. Use it from one event loop."""

    def __init__(self) -> None:
        """Create an idle queue that renders web pages on one thread, with its full CPU budget."""
        self._thread = anyio.CapacityLimiter(1)
        self._locks: WeakValueDictionary[Caller, anyio.Lock] = WeakValueDictionary()
        self._budget = CpuBudget(MAX_CPU_SHARE)

    async def run[T](self, caller: Caller | int, compute: Callable[[], T]) -> tuple[T, float]:
        """Run page rendering work for a caller or UID in a thread, and return (result, CPU seconds used).

        Calls run one at a time, alternate between callers and wait for the CPU budget, so `compute` must not block.
        """
        groups, cost_s = [*groups_of((caller,) if isinstance(caller, int) else caller), ()], 0.0

        def measure() -> T:
            nonlocal cost_s
            started_s = work_time_s()
            try:
                return compute()
            finally:
                cost_s = work_time_s() - started_s

        async with contextlib.AsyncExitStack() as held:
            for level, group in enumerate(groups):
                await held.enter_async_context(self._locks.setdefault(group, anyio.Lock()))
                burst_s = BURST_S + GROUP_RESERVE_S * (level if group else MAX_LEVELS)
                await anyio.sleep(self._budget.delay_s(group, burst_s, time.monotonic()))
            try:
                return await anyio.to_thread.run_sync(measure, limiter=self._thread), cost_s
            finally:
                self._budget.charge(groups, cost_s, time.monotonic())
