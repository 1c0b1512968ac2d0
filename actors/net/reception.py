"""The controller's listener: connections are accepted and read in turns of the dispatcher; no handler waits for one.

A handler that has nothing to do is noted here, and gets `SERVE` when a frame is complete. It then takes the frame
itself, so that none lies in a mailbox when its owner dies. While too many wait for a handler, clients wait in the
kernel's backlog.
"""

from __future__ import annotations

import threading
from functools import partial as bound
from typing import Any

from actors.net.listener import Arrival, Listener
from actors.net.park import Park, Partial
from flurm.otp.ports import ProcessPort
from flurm.otp.runtime.turns import Turns

__all__ = ["SERVE", "Idle", "Reception"]

SERVE = "serve"
MOST_WAITING = 64
"""Complete frames that no handler has taken."""


class Idle:
    """Handlers that have nothing to do."""

    def __init__(self) -> None:
        self._handlers: dict[ProcessPort, bool] = {}

    def add(self, handler: ProcessPort) -> None:
        """One more."""
        self._handlers[handler] = True

    def discard(self, handler: ProcessPort) -> bool:
        """It has work, or ends. False where it has been woken, or was not idle."""
        return self._handlers.pop(handler, False)

    def wake_one(self) -> None:
        """The one that worked last, so that those who are not needed stay idle and go; and another where that one is
        suspended or dead."""
        while True:
            try:
                handler, _ = self._handlers.popitem()
            except KeyError:
                return
            handler.put_info(SERVE)
            if handler.status == "running":
                return


class Reception(Listener):
    """A listener for dispatched handlers: `take` stands in the place of `next`."""

    def __init__(self, turns: Turns, host: str, port: int, **how: Any) -> None:
        self._turns = turns
        self._handlers = Idle()
        self._accepts = False
        self._changing = threading.Lock()
        super().__init__(host, port, **how)

    def take(self, handler: ProcessPort) -> Arrival | None:
        """The next complete frame; where there is none, the handler will be told of one."""
        self._handlers.add(handler)  # before the look: what comes later wakes it
        if not self._complete:
            return None
        try:
            arrival = self._complete.popleft()
        except IndexError:
            return None
        if not self._handlers.discard(handler):  # woken meanwhile, for another frame
            self.goes(handler)
        if not self._accepts:
            self._changed()
        return arrival

    def goes(self, handler: ProcessPort) -> None:
        """A handler ends: what it was woken for is another's."""
        self._handlers.discard(handler)
        if self._complete:
            self._handlers.wake_one()

    def give(self, arrival: Arrival) -> None:
        """See Listener."""
        self._complete.append(arrival)
        self._handlers.wake_one()
        if len(self._complete) >= MOST_WAITING:
            self._changed()

    def _changed(self) -> None:
        with self._changing:
            self._watch_sockets(self._may_accept())
            if not self._accepts and self._may_accept():  # a handler has made room meanwhile, and seen no need
                self._watch_sockets(True)

    def _may_accept(self) -> bool:
        return self.is_open and not (self._leaving or self._closed) and len(self._complete) < MOST_WAITING

    def _watch_sockets(self, accepts: bool) -> None:
        if accepts == self._accepts:
            return
        self._accepts = accepts
        for file, listening in self._sockets.items():
            if accepts:
                self._turns.watch(file, bound(self._let_in, listening))
            else:
                self._turns.forget(file)

    def _let_in(self, listening: Any) -> None:
        if (arrival := self._accept(listening)) is not None:
            self.give(arrival)

    def _new_park(self, most: int, idle_s: float) -> Park:
        return _ParkByTurns(self._turns, self, most, idle_s)


class _ParkByTurns(Park):
    """Its own thread is left with those that say nothing for too long."""

    def __init__(self, turns: Turns, *how: Any) -> None:
        self._turns = turns
        super().__init__(*how)

    def _watch(self, file: int, partial: Partial, again: bool) -> None:
        self._turns.watch_once(file, bound(self._read, partial), again=again)

    def _unwatch(self, file: int) -> None:
        self._turns.forget(file)
