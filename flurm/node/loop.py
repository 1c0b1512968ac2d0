"""The files of one thread, each with what is to be done when it is ready. Standard library only."""

from __future__ import annotations

import select
from collections.abc import Callable, Iterable

__all__ = ["Loop", "with_input"]

Handler = Callable[[int], None]
"""Is given the events that have come (select.poll)."""


class Loop:
    """Waits for files and calls whoever watches them."""

    def __init__(self) -> None:
        self._poll = select.poll()
        self._handlers: dict[int, Handler] = {}

    def watch(self, handle: int, events: int, handler: Handler) -> None:
        """Has a file watched for these events, and for no others that it was watched for before; none: it is left."""
        if not events:
            self.leave(handle)
            return
        self._poll.register(handle, events)
        self._handlers[handle] = handler

    def leave(self, handle: int) -> None:
        """Watches a file no more, before it is closed; nothing where it is not watched."""
        if self._handlers.pop(handle, None) is not None:
            self._poll.unregister(handle)

    def serve(self, timeout_ms: int | None) -> None:
        """Waits once, for so long at most, and has done what is to be done."""
        for handle, events in self._poll.poll(timeout_ms):
            handler = self._handlers.get(handle)
            if handler is not None:
                handler(events)


def with_input(handles: Iterable[int], timeout_s: float | None = None) -> list[int]:
    """Those that have something to read or have ended, once one has or the time is over. Unlike select(2) it takes
    any number: a step has three open files for each task."""
    waiter = select.poll()
    for handle in handles:
        waiter.register(handle, select.POLLIN)
    return [handle for handle, _ in waiter.poll(None if timeout_s is None else max(0.0, timeout_s) * 1000)]
