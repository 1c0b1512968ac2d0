"""The controller's listener, which accepts and reads connections on the dispatcher thread.

Handlers do not block on sockets. An idle handler registers here and receives `SERVE` when a frame is complete. It then
takes the frame itself, so that no request is lost in the mailbox of a handler that dies. While too many requests wait
for a handler, new clients stay in the kernel's backlog.
"""

import threading
from functools import partial as bound
from typing import Any

from flurm.controller.rpc.forwarding import ForwardedConnection
from flurm.net.server.listener import IncomingRequest, Listener
from flurm.net.server.partial_requests import PartialRequest, PartialRequestWatcher
from flurm.net.server.request_memory import MemoryAccount
from flurm.otp.ports import ProcessPort
from flurm.otp.runtime.run_queue import RunQueue

SERVE = "serve"
MAX_READY_REQUESTS = 64
"""The limit on complete frames that no handler has taken yet."""
ACCEPTS_PER_POLL = 16
"""Requests that are accepted together pass through each actor in one turn and can share a disk sync."""


class IdleHandlers:
    """A stack of connection handlers that wait for a request."""

    def __init__(self) -> None:
        """Start with no connection handlers waiting for a request."""
        self._handlers: dict[ProcessPort, bool] = {}

    def add(self, handler: ProcessPort) -> None:
        """Mark a handler as idle."""
        self._handlers[handler] = True

    def discard(self, handler: ProcessPort) -> bool:
        """Remove a handler. Return False if it was not idle or has already been woken."""
        return self._handlers.pop(handler, False)

    def wake_one(self) -> None:
        """Wake the most recently active handler, and further ones while the chosen one is suspended or dead.

        This order lets surplus handlers stay idle and exit.
        """
        while True:
            try:
                handler, _ = self._handlers.popitem()
            except KeyError:
                return
            handler.put_info(SERVE)
            if handler.status == "running":
                return


class Acceptor(Listener):
    """The controller's Slurm RPC listener, which does its I/O on the thread that runs the actors.

    Connection handlers call the non-blocking `take` instead of `next`.
    """

    def __init__(self, dispatcher: RunQueue, host: str, port: int, **kwargs: Any) -> None:
        """Set up a Slurm RPC listener whose sockets are polled by `dispatcher`, the actors' run queue.

        `kwargs` are passed on to `Listener`.
        """
        self._dispatcher = dispatcher
        self._handlers = IdleHandlers()
        self._is_accepting = False
        self._lock = threading.Lock()
        super().__init__(host, port, **kwargs)

    def take(self, handler: ProcessPort) -> IncomingRequest | None:
        """Return the next complete request, or None after registering the handler to be woken for one."""
        self._handlers.add(handler)  # Register before checking, so that no wakeup is lost.
        if not self._ready:
            return None
        try:
            incoming = self._ready.popleft()
        except IndexError:
            return None
        if not self._handlers.discard(handler):  # It was woken for another frame in the meantime.
            self.remove_handler(handler)
        if not self._is_accepting:
            self._update_accepting()
        return incoming

    def remove_handler(self, handler: ProcessPort) -> None:
        """Unregister a handler, and wake another one for any request that it leaves behind."""
        self._handlers.discard(handler)
        if self._ready:
            self._handlers.wake_one()

    def enqueue(self, incoming: IncomingRequest) -> None:
        """Queue a request and wake a handler. Pause accepting if the queue is full."""
        self._ready.append(incoming)
        self._handlers.wake_one()
        if len(self._ready) >= MAX_READY_REQUESTS:
            self._update_accepting()

    def enqueue_forwarded(self, connection: ForwardedConnection) -> None:
        """Queue a request that another controller forwarded and wake one handler."""
        request, account = connection.request, MemoryAccount()
        self.counters.frames += 1
        self.memory.add(account, len(request.data))
        self.enqueue(IncomingRequest(connection, request.peer, request.data, account, request))

    def _update_accepting(self) -> None:
        """Pause or resume accepting connections, according to the listener's state and its request queue."""
        with self._lock:
            self._watch_sockets(self._may_accept())
            # A handler freed a slot in the meantime without noticing the pause.
            if not self._is_accepting and self._may_accept():
                self._watch_sockets(True)

    def _may_accept(self) -> bool:
        """Return whether the listener is open, is not shutting down, and has room for another request."""
        return self.is_open and not (self._draining or self._closed) and len(self._ready) < MAX_READY_REQUESTS

    def _watch_sockets(self, accepting: bool) -> None:
        """Start or stop polling the listening sockets for new connections."""
        if accepting == self._is_accepting:
            return
        self._is_accepting = accepting
        for fd, listening in self._sockets.items():
            if accepting:
                self._dispatcher.watch(fd, bound(self._on_connection, listening))
            else:
                self._dispatcher.unwatch(fd)

    def _on_connection(self, listening: Any) -> None:
        """Accept waiting connections, and queue their requests for handlers, or watch them until they arrive."""
        for _ in range(ACCEPTS_PER_POLL):
            if (partial := self._accept_connection(listening)) is None:
                return
            if (frame := self.read(partial)) is not None:
                self.on_frame_complete(partial, frame)
            if not self._is_accepting:
                return

    def _make_watcher(self, max_connections: int, idle_s: float) -> PartialRequestWatcher:
        """Create the watcher that reads incomplete requests on the thread that runs the actors."""
        return _DispatcherWatcher(self._dispatcher, self, max_connections, idle_s)


class _DispatcherWatcher(PartialRequestWatcher):
    """A reader of incomplete client requests that does its I/O on the thread that runs the actors.

    Its own thread only enforces timeouts.
    """

    def __init__(self, dispatcher: RunQueue, *args: Any) -> None:
        """Read incomplete requests through the actors' run queue. `args` go to `PartialRequestWatcher`."""
        self._dispatcher = dispatcher
        super().__init__(*args)

    def _watch(self, fd: int, partial: PartialRequest, rearm: bool) -> None:
        """Read more of an incomplete request once `fd` is readable. `rearm` means it was watched before."""
        self._dispatcher.watch_once(fd, bound(self._read, partial), rearm=rearm)

    def _unwatch(self, fd: int) -> None:
        """Stop polling the connection `fd` for the rest of its request."""
        self._dispatcher.unwatch(fd)
