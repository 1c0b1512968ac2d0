"""Where the connections of a listener wait that have not yet sent a whole frame.

A thread watches them all together, and has the listener read what comes. A slow or silent connection so costs a
descriptor and nothing else; there may be only so many, for so long, and the oldest go first when more come.
"""

from __future__ import annotations

import socket
import threading
import time
from typing import Protocol

from actors.net.request_memory import Account, RequestMemory
from flurm.portable.waiting import ONCE, poller
from flurm.threads import helper
from protocol.frame import FrameReader

__all__ = ["DROPPED", "MEMORY", "OVERSIZED", "TRUNCATED", "Park", "Partial"]

NEWCOMER_S = 0.2
"""So long a client may take for the first byte of its request to count as one who waits for an answer."""
SWEEP_S = 1.0

OVERSIZED, TRUNCATED, TIMED_OUT, DISPLACED, MEMORY = DROPPED = (
    "oversized",
    "truncated",
    "timed_out",
    "displaced",
    "memory",
)
"""Announced too much, ended inside a request, took too long, went to make room for others, or held too many bytes."""


class Partial(Account):
    """A connection whose frame is not complete, and the bytes it holds until its request is served."""

    __slots__ = ("began_s", "peer", "reader", "socket")

    def __init__(self, connection: socket.socket, peer: tuple[str, int], limit: int) -> None:
        super().__init__()
        self.socket = connection
        self.peer = peer
        self.reader = FrameReader(limit)
        self.began_s = time.monotonic()


class Owner(Protocol):
    """What a park needs of its listener."""

    memory: RequestMemory

    def read(self, partial: Partial) -> bytes | None:
        """Read what has come; the frame when it is complete."""

    def completed(self, partial: Partial, frame: bytes) -> None:
        """Have that frame served."""

    def dropped(self, partial: Partial, kind: str, reason: str) -> None:
        """Close a connection, for one of DROPPED."""


class Park:
    """The connections that have not sent a whole frame, watched by one thread."""

    def __init__(self, listener: Owner, most: int, idle_s: float) -> None:
        self.partials: dict[int, Partial] = {}
        self._listener = listener
        self._most = most
        self._queued = 0
        self._idle_s = idle_s
        self._epoll = poller()
        self._closed = False
        self._guard = threading.Lock()
        self._thread = helper("reads partially received requests", self._run)
        self._thread.start()

    def add(self, partial: Partial) -> None:
        """Watch a connection."""
        with self._guard:
            fd = partial.socket.fileno()
            if fd < 0:  # dropped by another thread meanwhile
                return
            again = fd in self.partials
            self.partials[fd] = partial
            self._watch(fd, partial, again)
        self._enforce_limit()

    def set_queued(self, count: int) -> None:
        """Count so many connections that wait elsewhere against the limit, because they hold descriptors too."""
        self._queued = count
        self._enforce_limit()

    def _enforce_limit(self) -> None:
        if len(self.partials) + self._queued > self._most:
            self.drop_oldest()

    def _watch(self, file: int, partial: Partial, again: bool) -> None:
        (self._epoll.modify if again else self._epoll.register)(file, ONCE)

    def _unwatch(self, file: int) -> None:
        self._epoll.unregister(file)

    def forget(self, partial: Partial) -> None:
        """Watch it no longer."""
        with self._guard:
            if self.partials.pop(partial.socket.fileno(), None) is not None:
                self._unwatch(partial.socket.fileno())

    def drop(self, partial: Partial) -> None:
        """Watch it no longer and close it."""
        self.forget(partial)
        self._listener.memory.release(partial)
        with self._guard:
            partial.socket.close()

    def drop_oldest(self) -> None:
        """Make room: of several threads that do, each drops another connection."""
        with self._guard:
            fd = next(iter(self.partials), None)
            oldest = self.partials.pop(fd) if fd is not None else None
            if oldest is not None:
                self._unwatch(oldest.socket.fileno())
        if oldest is not None:
            self._listener.dropped(oldest, DISPLACED, f"the limit of {self._most} waiting connections was reached")

    def has_newcomers(self) -> bool:
        """Whether somebody has connected a moment ago and not yet sent anything."""
        since_s = time.monotonic() - NEWCOMER_S
        return any(partial.began_s > since_s for partial in self.partials.copy().values())

    def close(self) -> None:
        """Drop everything and end the thread."""
        self._closed = True
        self._thread.join(2 * SWEEP_S)
        for partial in list(self.partials.values()):
            self.drop(partial)
        self._epoll.close()

    def _read(self, partial: Partial) -> None:
        if not partial.closed and (frame := self._listener.read(partial)) is not None:
            self._listener.completed(partial, frame)

    def _run(self) -> None:
        swept_s = time.monotonic()
        while not self._closed:
            for fd, _ in self._epoll.poll(SWEEP_S):
                if (partial := self.partials.get(fd)) is not None:
                    self._read(partial)
            now_s = time.monotonic()
            if now_s - swept_s >= SWEEP_S:
                swept_s = now_s
                self._sweep(now_s)

    def _sweep(self, now_s: float) -> None:
        """Drop connections that have been incomplete for too long."""
        for partial in list(self.partials.values()):
            if now_s - partial.began_s >= self._idle_s:
                self._listener.dropped(partial, TIMED_OUT, f"no complete request arrived within {self._idle_s:g} s")
