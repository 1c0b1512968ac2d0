"""A minimal single-threaded event loop based on poll(2)."""

import select
from collections.abc import Callable, Iterable

Handler = Callable[[int], None]
"""A callback that receives the `select.poll` event mask."""


class EventLoop:
    """An event loop that calls a handler when its file descriptor is ready."""

    def __init__(self) -> None:
        """Create a poll(2) loop that watches no file descriptors yet."""
        self._poll = select.poll()
        self._handlers: dict[int, Handler] = {}
        self.after_poll: Callable[[], None] | None = None
        """A function that runs after each poll, before any handler."""
        self.max_wait_ms: int | None = None
        """A limit on the timeout of every poll."""

    def watch(self, fd: int, events: int, handler: Handler) -> None:
        """Set the events and handler for a descriptor, replacing earlier ones. `events=0` stops watching it."""
        if not events:
            self.unwatch(fd)
            return
        self._poll.register(fd, events)
        self._handlers[fd] = handler

    def unwatch(self, fd: int) -> None:
        """Stop watching a descriptor, if it is watched. Call this before closing it."""
        if self._handlers.pop(fd, None) is not None:
            self._poll.unregister(fd)

    def run_once(self, timeout_ms: int | None) -> None:
        """Poll once, for at most `timeout_ms`, and call the handlers of the ready descriptors."""
        if self.max_wait_ms is not None and (timeout_ms is None or timeout_ms > self.max_wait_ms):
            timeout_ms = self.max_wait_ms
        ready = self._poll.poll(timeout_ms)
        if self.after_poll:
            self.after_poll()
        for fd, events in ready:
            handler = self._handlers.get(fd)
            if handler is not None:
                handler(events)


def wait_readable(fds: Iterable[int], timeout_s: float | None = None) -> list[int]:
    """Wait until a descriptor is readable or at EOF, and return the ready ones; empty on timeout.

    Unlike select(2), this accepts any descriptor number. A step has three open files per task.
    """
    poller = select.poll()
    for fd in fds:
        poller.register(fd, select.POLLIN)
    return [fd for fd, _ in poller.poll(None if timeout_s is None else max(0.0, timeout_s) * 1000)]
