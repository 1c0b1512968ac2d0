"""Listening sockets that many connection handlers serve.

Each handler waits for the sockets itself: the kernel wakes one of them for a new connection, and that one accepts it,
reads the request, and serves it. No bytes and no requests pass between threads. A client that has not sent its frame
within `PATIENCE_S`, or at once when no other handler is idle, is parked (park.py), and a handler is woken when its
frame is complete. All requests together hold at most `max_request_memory` bytes: beyond, the connection that holds most
is closed.

That is how flurmd and flurmdbd serve; the controller's handlers have no threads to wait with (reception.py).

The listener belongs to the application, not to a handler: when handlers crash or the whole protocol tree restarts, the
sockets stay open and clients wait in their backlog.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
import structlog

from actors.net.forwarding import Forwarded, ForwardedConnection
from actors.net.park import DROPPED, MEMORY, OVERSIZED, TRUNCATED, Park, Partial
from actors.net.request_memory import Account, RequestMemory, largest
from actors.net.sockets import accepted, bound, received
from flurm.portable.sockets import ignore_callers
from flurm.portable.waiting import FOR_ONE, Bell, Poller, poller
from protocol.errors import DecodeError

if TYPE_CHECKING:
    from actors.net.exchange import Exchange

BACKLOG = 4096
FIRST_READ = 65_536
LARGE_READ = 1 << 20
IDLE_S = 60.0
PATIENCE_S = 0.02
LEAVE_POLL_S = 0.005

log = structlog.get_logger(__name__)


class Arrival(NamedTuple):
    """A complete frame, and the connection to answer on."""

    connection: Any
    """The client's socket; the way back to the controller that forwards its request (ForwardedConnection)."""
    peer: tuple[str, int]
    data: bytes
    account: Account
    forwarded: Forwarded | None = None
    """Where another controller has passed the request on."""
    exchange: Exchange | None = None
    """The authenticated request, if it comes back from its user's queue (request_shares.py)."""


class Counters(msgspec.Struct):
    """What the listener has seen."""

    accepted: int = 0
    frames: int = 0
    dropped: dict[str, int] = msgspec.field(default_factory=lambda: dict.fromkeys(DROPPED, 0))
    """Connections that were closed without a request, by why."""


class Listener:
    """A bound socket for each of `ports` neighbouring ports; `next` gives complete frames to whoever asks.

    Until `open` clients wait; without `waits` they are refused, and ask another controller.
    """

    def __init__(
        self,
        host: str,
        port: int,
        *,
        ports: int = 1,
        in_each_family: bool = False,
        max_message: int,
        max_connections: int = 8192,
        max_memory: int = 1 << 30,
        idle_s: float = IDLE_S,
        waits: bool = True,
    ) -> None:
        self.counters = Counters()
        self.memory = RequestMemory(max_memory)
        self.max_message = max_message
        self._idle = 0
        self._closed = self._leaving = False
        self._open = threading.Event()
        sockets = bound(host, range(port, port + ports), in_each_family=in_each_family)
        self._sockets = {each.fileno(): each for each in sockets}
        self._listens = False
        if waits:
            self._listen()
        self.address: tuple[str, int] = next(iter(self._sockets.values())).getsockname()[:2]
        self._complete: deque[Arrival] = deque()
        self._completed = Bell()
        self._local = threading.local()
        self._park = self._new_park(max_connections, idle_s)

    def _new_park(self, most: int, idle_s: float) -> Park:
        return Park(self, most, idle_s)

    def _changed(self) -> None:
        """New clients are served from now on, or no longer; the sockets are as they were while they were served."""

    def open(self) -> None:
        """Begin to give out frames, or begin again after `refuse`."""
        if not (self._open.is_set() or self._leaving):
            self._listen()
            self._open.set()
            self._changed()

    def _listen(self) -> None:
        self._listens = True
        for each in self._sockets.values():
            each.listen(BACKLOG)

    @property
    def is_open(self) -> bool:
        """Whether clients are served."""
        return self._open.is_set()

    def refuse(self) -> bool:
        """Have new clients refused by the kernel, so that they go to another controller at once; `open` ends it.

        The ports stay ours. Connections that are there already are served. False where they were refused before.
        """
        if not self._listens or self._leaving:
            return False
        self._listens = False
        self._open.clear()
        self._changed()
        for each in self._sockets.values():
            each.shutdown(socket.SHUT_RDWR)
        return True

    def leave(self, patience_s: float) -> bool:
        """Take in no more clients, for good, and wait until those that are here have been answered.

        Who has connected already is one of them; who connects from now on is refused, and goes to another controller.
        Those that send nothing are not waited for. False where some had no answer after `patience_s`.
        """
        self._leaving = True
        self._changed()
        for each in self._sockets.values():
            self._take_in(each)  # first, so that hardly anybody calls in the moment in which he is ignored
            ignore_callers(each)
            self._take_in(each)
            each.close()  # and so out of every thread's epoll
        began_s = time.monotonic()
        while (passed_s := time.monotonic() - began_s) < 2 * PATIENCE_S or self._somebody_waits():
            if passed_s > patience_s:
                return False
            time.sleep(LEAVE_POLL_S)
        return True

    def _somebody_waits(self) -> bool:
        """Whether bytes of a request are held, or a client has connected a moment ago and has not yet sent any."""
        return self.memory.held > 0 or self._park.has_newcomers()

    def _take_in(self, listening: socket.socket) -> None:
        """Park the connections that wait in the backlog."""
        for _ in range(BACKLOG):
            try:
                connection, peer = accepted(listening)
            except OSError:
                return
            self.counters.accepted += 1
            self._park.add(Partial(connection, peer, self.max_message))

    def waiting(self) -> int:
        """Connections whose frame is not complete."""
        return len(self._park.partials)

    def next(self, timeout_s: float) -> Arrival | None:
        """The next complete frame, or None when none came in time."""
        if not self._open.wait(timeout_s):
            return None
        deadline_s = time.monotonic() + timeout_s
        while not self._closed:
            self._idle += 1
            try:
                events = self._waiter().poll(max(0.0, deadline_s - time.monotonic()))
            finally:
                self._idle -= 1
            for fd in self._in_turn([fd for fd, _ in events]):
                arrival = self._take_completed() if fd == self._completed.fileno() else self._accept(self._sockets[fd])
                if arrival is not None:
                    self._local.last = fd
                    return arrival
            if time.monotonic() >= deadline_s:
                break
        return None

    def close(self) -> None:
        """Stop listening and drop what is incomplete; a handler that waits finds out within its timeout."""
        self._closed = True
        self._changed()
        self._park.close()
        for each in self._sockets.values():
            each.close()

    def completed(self, partial: Partial, frame: bytes) -> None:
        """A parked connection has sent its frame: wake one handler for it."""
        self.counters.frames += 1
        self.give(Arrival(partial.socket, partial.peer, frame, partial))

    def pass_on(self, connection: ForwardedConnection) -> None:
        """Another controller passes a client's request on: wake one handler for it."""
        request, account = connection.request, Account()
        self.counters.frames += 1
        self.memory.add(account, len(request.data))
        self.give(Arrival(connection, request.peer, request.data, account, request))

    def give(self, arrival: Arrival) -> None:
        """Have a handler take a request."""
        self._complete.append(arrival)
        self._completed.ring()

    def _waiter(self) -> Poller:
        """This thread's own epoll: the kernel wakes one thread for each event."""
        waiter: Poller | None = getattr(self._local, "epoll", None)
        if waiter is None:
            waiter = self._local.epoll = poller()
            for each in (*self._sockets.values(), self._completed):
                with contextlib.suppress(ValueError):  # the sockets are closed while the last clients are served
                    waiter.register(each, FOR_ONE)
        return waiter

    def _in_turn(self, ready: list[int]) -> list[int]:
        """What this thread took from last comes last: the kernel names the same one first again and again, and whoever
        waits at the other would have to wait for a moment without new clients."""
        last = getattr(self._local, "last", None)
        return sorted(ready, key=lambda fd: fd == last)

    def _take_completed(self) -> Arrival | None:
        return self._complete.popleft() if self._completed.answer() else None

    def _accept(self, listening: socket.socket) -> Arrival | None:
        """Accept one connection and wait a moment for its request, unless nobody else could take the next one."""
        try:
            connection, peer = accepted(listening)
        except (BlockingIOError, InterruptedError):
            return None
        except OSError as error:
            if not (self._closed or self._leaving) and self._open.is_set():
                log.warning("cannot accept a client connection", reason=str(error))
                self._park.drop_oldest()
            return None
        self.counters.accepted += 1
        partial = Partial(connection, peer, self.max_message)
        frame = self.read(partial, PATIENCE_S if self._idle else 0.0)
        if frame is None:
            return None
        self.counters.frames += 1
        return Arrival(connection, peer, frame, partial)

    def set_queued(self, count: int) -> None:
        """Record how many connections wait in users' queues. They count against `max_connections`."""
        self._park.set_queued(count)

    def served(self, arrival: Arrival) -> None:
        """The request has been dealt with: its bytes are held no longer."""
        self.memory.release(arrival.account)

    def read(self, partial: Partial, patience_s: float = 0.0) -> bytes | None:
        """Read what has come; the frame when it is complete. Parks or drops the connection otherwise."""
        while True:
            want = min(max(partial.reader.missing, FIRST_READ), LARGE_READ)
            try:
                data = received(partial.socket, want, patience_s)
                if data and not self._make_room(partial, len(data)):
                    return None
                if data:
                    partial.reader.feed(data)
            except (BlockingIOError, InterruptedError, TimeoutError):
                self._park.add(partial)
                return None
            except DecodeError as error:
                self.dropped(partial, OVERSIZED, str(error))
                return None
            except OSError:
                data = b""
            if not data:
                self._ended(partial)
                return None
            frame = partial.reader.next_frame()
            if frame is not None:
                self._park.forget(partial)
                return frame
            if time.monotonic() - partial.began_s > PATIENCE_S:  # else one byte at a time would hold this thread
                self._park.add(partial)
                return None

    def _make_room(self, partial: Partial, size: int) -> bool:
        """Count bytes that have come, and drop who holds most while they are too many; False where it was this one."""
        while self.memory.add(partial, size):
            size = 0
            victim = largest([partial, *self._park.partials.copy().values()])
            if not isinstance(victim, Partial):
                break
            reason = (
                f"request buffers are full: this connection holds {victim.held} of the {self.memory.held} bytes in "
                f"use, and the limit is {self.memory.bound}"
            )
            self.dropped(victim, MEMORY, reason)
        return not partial.closed

    def dropped(self, partial: Partial, kind: str, reason: str) -> None:
        """Close a connection that has not sent a request, and tell why."""
        self._park.drop(partial)
        self.counters.dropped[kind] += 1
        log.warning(
            "client connection dropped before its request was read", peer=partial.peer[0], kind=kind, reason=reason
        )

    def _ended(self, partial: Partial) -> None:
        """The peer has closed; that is a fault only inside a request."""
        if partial.reader.pending:
            reason = (
                f"the client closed the connection after {partial.reader.pending} bytes, with "
                f"{partial.reader.missing} bytes of the request missing"
            )
            self.dropped(partial, TRUNCATED, reason)
        else:
            self._park.drop(partial)
