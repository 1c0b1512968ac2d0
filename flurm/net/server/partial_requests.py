"""Watches a listener's connections that have not yet sent a complete frame.

One thread polls them all and has the listener read what arrives, so a slow or idle connection costs only a descriptor.
Their number and age are limited, and the oldest are evicted first.
"""

import socket
import threading
import time
from collections.abc import Callable
from typing import Protocol

from flurm.net.server.request_memory import MemoryAccount, RequestMemory
from flurm.net.server.slurm_port_http import RequestBuffer
from flurm.portable.polling import POLL_ONESHOT, create_poller
from flurm.util.supervised_threads import ServiceThread

FIRST_BYTE_GRACE_S = 0.2
"""How long a new connection that has sent nothing still counts as a waiting client."""
SWEEP_INTERVAL_S = 1.0

OVERSIZED, TRUNCATED, TIMED_OUT, DISPLACED, MEMORY = DROP_REASONS = (
    "oversized",
    "truncated",
    "timed_out",
    "displaced",
    "memory",
)
"""Why a connection was dropped: frame too large, closed mid-request, timeout, eviction, memory limit."""


class PartialRequest(MemoryAccount):
    """A connection with an incomplete frame, and the memory charged to it until its request is served."""

    __slots__ = ("accepted_s", "is_idle", "peer", "reader", "socket")

    def __init__(self, connection: socket.socket, peer: tuple[str, int], limit: int) -> None:
        """Start buffering a Slurm request of at most `limit` bytes from a newly accepted connection."""
        super().__init__()
        self.socket = connection
        self.peer = peer
        self.reader = RequestBuffer(limit)
        self.accepted_s = time.monotonic()
        self.is_idle = False
        """Whether the connection has served a request, and its client has not begun another."""


class RequestReader(Protocol):
    """The operations that a listener offers for reading and dropping incomplete client requests."""

    memory: RequestMemory

    def read(self, partial: PartialRequest) -> bytes | None:
        """Read the available bytes, and return the frame if it is complete."""

    def on_frame_complete(self, partial: PartialRequest, frame: bytes) -> None:
        """Queue a completed frame for a handler."""

    def drop_connection(self, partial: PartialRequest, kind: str, reason: str) -> None:
        """Close a connection with an incomplete request, counting it under `kind` and logging `reason`.

        `kind` is one of the `DROP_REASONS`, such as "timed_out".
        """


class PartialRequestWatcher:
    """A bounded set of connections with incomplete frames, polled by one thread."""

    def __init__(self, listener: RequestReader, max_connections: int, idle_s: float) -> None:
        """Start the thread that has `listener` read connections whose request is still incomplete.

        At most `max_connections` are kept, each for up to `idle_s` after it was accepted.
        """
        self.partials: dict[int, PartialRequest] = {}
        self._listener = listener
        self._max_connections = max_connections
        self._queued = 0
        self._idle_s = idle_s
        self._epoll = create_poller()
        self._closed = False
        self._lock = threading.Lock()
        self._thread = ServiceThread("reads partially received requests", self._run)
        self._thread.start()

    def add(self, partial: PartialRequest) -> None:
        """Watch a connection for more data, evicting the oldest one if over the limit."""
        with self._lock:
            fd = partial.socket.fileno()
            if fd < 0:  # Another thread has dropped it.
                return
            rearm = fd in self.partials
            self.partials[fd] = partial
            self._watch(fd, partial, rearm)
        self._enforce_limit()

    def set_queued(self, count: int) -> None:
        """Count connections that are queued elsewhere against the limit, because they also hold descriptors."""
        self._queued = count
        self._enforce_limit()

    def _enforce_limit(self) -> None:
        """Evict the oldest incomplete request if the watched and queued connections exceed the limit."""
        if len(self.partials) + self._queued > self._max_connections:
            self.drop_oldest()

    def _watch(self, fd: int, partial: PartialRequest, rearm: bool) -> None:
        """Poll the connection `fd` until it is next readable. `rearm` means it is already registered."""
        (self._epoll.modify if rearm else self._epoll.register)(fd, POLL_ONESHOT)

    def _unwatch(self, fd: int) -> None:
        """Stop polling the connection `fd` for the rest of its request."""
        self._epoll.unregister(fd)

    def remove(self, partial: PartialRequest) -> None:
        """Stop watching a connection without closing it."""
        with self._lock:
            if self.partials.pop(partial.socket.fileno(), None) is not None:
                self._unwatch(partial.socket.fileno())

    def replace_socket(self, partial: PartialRequest, wrap: Callable[[socket.socket], socket.socket]) -> None:
        """Give a connection another socket object for the same descriptor. Raises OSError if it was dropped."""
        with self._lock:
            partial.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            partial.socket = wrap(partial.socket)

    def drop(self, partial: PartialRequest) -> None:
        """Stop watching a connection, release its memory and close it."""
        self.remove(partial)
        self._listener.memory.release(partial)
        with self._lock:
            partial.socket.close()

    def drop_oldest(self) -> None:
        """Evict the oldest connection. Concurrent callers each evict a different one."""
        with self._lock:
            fd = next(iter(self.partials), None)
            oldest = self.partials.pop(fd) if fd is not None else None
            if oldest is not None:
                self._unwatch(oldest.socket.fileno())
        if oldest is not None:
            self._listener.drop_connection(
                oldest, DISPLACED, f"the limit of {self._max_connections} waiting connections was reached"
            )

    def has_new_connections(self) -> bool:
        """Return whether any watched connection was accepted within the last `FIRST_BYTE_GRACE_S`."""
        since_s = time.monotonic() - FIRST_BYTE_GRACE_S
        return any(partial.accepted_s > since_s and not partial.is_idle for partial in self.partials.copy().values())

    def close(self) -> None:
        """Stop the thread and drop all connections."""
        self._closed = True
        self._thread.join(2 * SWEEP_INTERVAL_S)
        for partial in list(self.partials.values()):
            self.drop(partial)
        self._epoll.close()

    def _read(self, partial: PartialRequest) -> None:
        """Read more of an incomplete request, and pass it to the listener once it is complete."""
        try:
            if not partial.closed and (frame := self._listener.read(partial)) is not None:
                self._listener.on_frame_complete(partial, frame)
        except Exception as error:  # One client's request must not count against the thread's restart intensity.
            self._listener.drop_connection(partial, TRUNCATED, f"unexpected error: {error!r}")

    def _run(self) -> None:
        """Read the watched connections as data arrives, and drop those that time out, until closed."""
        swept_s = time.monotonic()
        while not self._closed:
            for fd, _ in self._epoll.poll(SWEEP_INTERVAL_S):
                if (partial := self.partials.get(fd)) is not None:
                    self._read(partial)
            now_s = time.monotonic()
            if now_s - swept_s >= SWEEP_INTERVAL_S:
                swept_s = now_s
                self._sweep(now_s)

    def _sweep(self, now_s: float) -> None:
        """Drop connections that have been incomplete for too long."""
        for partial in list(self.partials.values()):
            if now_s - partial.accepted_s >= self._idle_s:
                self._listener.drop_connection(
                    partial, TIMED_OUT, f"no complete request arrived within {self._idle_s:g} s"
                )
