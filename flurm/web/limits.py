"""Limits on the size of HTTP requests, and on the threads and CPU time of each caller.

Requests are handled in the interpreter that also runs the cluster. A caller who exceeds a limit waits without holding a
thread, and the wait ends if the client disconnects.
"""

import contextlib
import time
from collections.abc import Callable, Sequence
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from flurm.net.server.http_callers import Caller
from flurm.util.work_time import work_time_s

MAX_URL_BYTES, MAX_HEADER_BYTES = 16 << 10, 64 << 10
MAX_QUERY_FIELDS = 1000
MAX_CPU_SHARE = 1 / 2
"""The long-term fraction of one CPU that a caller may use through a `CallerLimiter`."""
BURST_S = 10.0
"""The CPU time available without throttling after an idle period."""
THREADS_PER_CALLER, THREADS = 4, 32


class RequestLimits:
    """ASGI middleware that rejects an oversized URL or header before anything parses it."""

    def __init__(self, app: ASGIApp) -> None:
        """Wrap the ASGI application `app`."""
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request to the wrapped application, or answer it with status 414 or 431."""
        handler, query = self._app, scope["query_string"]
        if len(scope["raw_path"]) + len(query) > MAX_URL_BYTES or query.count(b"&") >= MAX_QUERY_FIELDS:
            handler = JSONResponse(
                {"error": f"the URL exceeds {MAX_URL_BYTES >> 10} KiB or {MAX_QUERY_FIELDS} parameters"}, 414
            )
        elif sum(len(name) + len(value) for name, value in scope["headers"]) > MAX_HEADER_BYTES:
            handler = JSONResponse({"error": f"the request's headers exceed {MAX_HEADER_BYTES >> 10} KiB"}, 431)
        await handler(scope, receive, send)


class CpuBudget:
    """A token bucket of CPU time for each caller. Use it from one event loop."""

    def __init__(self, share: float) -> None:
        """Refill each bucket with `share` CPU seconds per second."""
        self._share = share
        self._full_at_s: dict[Caller, float] = {}

    def delay_s(self, caller: Caller, burst_s: float, now_s: float) -> float:
        """Return how long a caller whose bucket holds `burst_s` must wait."""
        return max(0.0, self._full_at_s.get(caller, now_s) - now_s - burst_s / self._share)

    def charge(self, callers: Sequence[Caller], cost_s: float, now_s: float) -> None:
        """Take CPU time from the bucket of each caller, and forget the buckets that are full."""
        self._full_at_s = {caller: full_at_s for caller, full_at_s in self._full_at_s.items() if full_at_s > now_s}
        for caller in callers:
            self._full_at_s[caller] = self._full_at_s.get(caller, now_s) + cost_s / self._share


class CallerLimiter:
    """Runs blocking work in threads, within each caller's threads and CPU time. Use it from one event loop."""

    def __init__(self) -> None:
        """Create a limiter whose threads are separate from all others."""
        self._budget, self._threads = CpuBudget(MAX_CPU_SHARE), anyio.CapacityLimiter(THREADS)
        self._slots: WeakValueDictionary[Caller, anyio.Semaphore] = WeakValueDictionary()

    async def run[T](
        self, groups: Sequence[Caller], work: Callable[[], T], threads: anyio.CapacityLimiter | None = None
    ) -> T:
        """Run `work` for a caller and the groups that contain it, smallest first, optionally in other `threads`."""
        cost_s = 0.0

        def measure() -> T:
            nonlocal cost_s
            started_s = work_time_s()
            try:
                return work()
            finally:
                cost_s = work_time_s() - started_s

        async with contextlib.AsyncExitStack() as held:
            # A group has larger limits than its members, so one member cannot exhaust them.
            for size, group in enumerate(groups, 1):
                slots = self._slots.setdefault(group, anyio.Semaphore(size * THREADS_PER_CALLER, fast_acquire=True))
                await held.enter_async_context(slots)
                if delay_s := self._budget.delay_s(group, size * BURST_S, time.monotonic()):
                    await anyio.sleep(delay_s)
            try:
                return await anyio.to_thread.run_sync(measure, limiter=threads or self._threads)
            finally:
                self._budget.charge(groups, cost_s, time.monotonic())
