"""An event loop whose callbacks are the messages of an actor on the dispatcher."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from flurm.otp import Pid


class Callback(msgspec.Struct, frozen=True):
    """A message that asks an actor to continue its I/O, after a socket event, a timeout or a lookup."""

    run: Callable[[], object]


class ActorLoop:
    """The `EventLoop` of the actor `pid`, which must call `run` for each `Callback` that it receives."""

    def __init__(self, system: Any, pid: Pid) -> None:
        """Create the loop. Watching a descriptor requires `system` to be a `Dispatcher`."""
        self._system, self._pid = system, pid
        self._registered: set[int] = set()

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Queue a callback. Any thread may call this."""
        self._system.info(self._pid, Callback(callback))

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> None:
        """Queue a callback after a delay."""
        self._system.send_after(delay_s, Callback(callback), self._pid)

    def call_when_readable(self, fd: int, callback: Callable[[], object]) -> None:
        """Queue a callback once, when a descriptor is readable."""
        self._system.turns.watch_once(fd, partial(self.call_soon, callback), rearm=fd in self._registered)
        self._registered.add(fd)

    def unwatch(self, fd: int) -> None:
        """Stop watching a descriptor that is about to be closed."""
        if fd in self._registered:
            self._registered.remove(fd)
            self._system.turns.unwatch(fd)
