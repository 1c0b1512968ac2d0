"""Concurrent RPCs to many peers over non-blocking sockets, driven by the event loop of one actor.

Each RPC is a generator that yields what it waits for. All sockets share one selector, whose own descriptor the loop
watches, so one turn of the actor handles every response that has arrived. Only DNS lookups use threads. A peer that is
unreachable, slow or slow to resolve therefore delays no other request.
"""

import contextlib
import errno
import math
import os
import socket
import ssl
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from functools import partial
from selectors import EVENT_READ, EVENT_WRITE, DefaultSelector
from typing import NamedTuple, Protocol

from flurm.net import transport as transports
from flurm.net.hosts import is_ip_address, resolve_host
from flurm.net.rpc import (
    DEFAULT_TIMEOUT_S,
    REUSE_TIMEOUT_S,
    NotConnectedError,
    PortClosedError,
    SlowUploadError,
    UnreachableError,
)
from flurm.net.transport import Transport
from flurm.portable.sockets import NO_SIGNAL, unacknowledged_bytes
from flurm.util.linked_pool import LinkedPool
from flurm.util.supervised_threads import call_if_killed
from flurm.util.tls_socket import TlsSocket
from protocol.errors import ProtocolError
from protocol.frame import FrameReader

RpcOutcome = bytes | None | UnreachableError | ProtocolError
"""A complete response frame, None if the peer closed without one, or the error."""
DNS_TTL_S = 300.0
"""How long resolved addresses are cached unless a connection fails.

They are refreshed in the background during the second half of this time.
"""
RESOLVER_THREADS = 64
SMALL_REQUEST_BYTES = 32 << 10
"""The timeout of a larger request restarts while its upload makes progress."""
PROGRESS_CHECKS = 10
"""How many times per timeout period a large request is checked for progress."""
TIMER_RESOLUTION_S = 0.02
"""Deadlines that are closer together than this are handled in one pass over the requests."""
_READ_BYTES = 1 << 16
"""A much larger read buffer would need a new memory mapping for each response."""


class EventLoop(Protocol):
    """Runs callbacks one at a time, such as in the turns of an actor."""

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Queue a callback. Any thread may call this."""

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> None:
        """Queue a callback after a delay."""

    def call_when_readable(self, fd: int, callback: Callable[[], object]) -> None:
        """Queue a callback once, when a descriptor is readable."""

    def unwatch(self, fd: int) -> None:
        """Stop watching a descriptor that is about to be closed."""


class _Wait(NamedTuple):
    """An RPC's wait for socket events or a DNS lookup, until a monotonic deadline."""

    deadline_s: float
    connection: socket.socket | None = None
    events: int = 0
    lookup: Future[list[str]] | None = None


type _Steps[T] = Generator[_Wait, int, T]
"""Part of an RPC. It is resumed with the socket's ready events, or with 0 after the lookup or the deadline."""


class _Exchange(NamedTuple):
    steps: _Steps[RpcOutcome]
    on_done: Callable[[RpcOutcome], None]


class RpcFanout:
    """A sender of concurrent RPCs. Its methods and callbacks run in `loop`, and its caller limits the concurrency."""

    def __init__(self, loop: EventLoop) -> None:
        """Create a sender without connections or threads."""
        self._loop = loop
        self._selector = DefaultSelector()
        self._fd = self._selector.fileno()
        self._is_watching = self._is_closed = False
        self._waiting: dict[_Exchange, _Wait] = {}
        self._timer_s = math.inf
        """When the next check of the deadlines is due."""
        self._resolvers = LinkedPool("resolves host names", RESOLVER_THREADS, expected=(OSError,))
        self._dns_cache: dict[str, tuple[list[str], float]] = {}
        """Maps a host to its addresses and their expiry time."""
        self._lookups: dict[str, Future[list[str]]] = {}
        self._next_prune_s = 0.0
        call_if_killed(self.close)

    def send(
        self,
        address: tuple[str, int],
        request: bytes,
        on_done: Callable[[RpcOutcome], None],
        *,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        connect_s: float | None = None,
        transport: Transport | None = None,
    ) -> None:
        """Start sending an encoded request, and call `on_done` with the outcome, possibly before returning.

        `timeout_s` limits the DNS lookup, a TLS handshake, and then the wait for the response. `connect_s` limits
        connecting. `transport` defaults to the way to the cluster's daemons.
        """
        connect_s = timeout_s if connect_s is None else min(connect_s, timeout_s)
        steps = self._exchange(address, request, timeout_s, connect_s, transport or transports.default)
        self._resume(_Exchange(steps, on_done), None)

    def close(self) -> None:
        """Abandon the pending requests and close their connections."""
        if self._is_closed:
            return
        self._is_closed = True
        self._loop.unwatch(self._fd)
        self._selector.close()
        self._resolvers.shutdown(wait=False, cancel_futures=True)
        while self._waiting:
            self._waiting.popitem()[0].steps.close()

    def _resume(self, exchange: _Exchange, events: int | None) -> None:
        """Run an RPC until it has to wait again or has its outcome. `events` is None at its start."""
        if (before := self._waiting.pop(exchange, None)) is not None and before.connection is not None:
            self._selector.unregister(before.connection)
        try:
            wait = next(exchange.steps) if events is None else exchange.steps.send(events)
        except StopIteration as stop:
            exchange.on_done(stop.value)
            return
        self._waiting[exchange] = wait
        self._wake_by(wait.deadline_s)
        if wait.connection is not None:
            self._selector.register(wait.connection, wait.events, exchange)
            self._watch()
        elif wait.lookup is not None:
            wait.lookup.add_done_callback(lambda _: self._loop.call_soon(partial(self._end_wait, exchange, wait)))

    def _end_wait(self, exchange: _Exchange, wait: _Wait) -> None:
        if self._waiting.get(exchange) is wait:
            self._resume(exchange, 0)

    def _watch(self) -> None:
        if not self._is_watching:
            self._is_watching = True
            self._loop.call_when_readable(self._fd, self._on_readable)

    def _on_readable(self) -> None:
        try:
            self._resume_ready()
        finally:
            self._is_watching = False
            if self._waiting:
                self._watch()

    def _resume_ready(self) -> None:
        for key, events in self._selector.select(0):
            self._resume(key.data, events)

    def _wake_by(self, deadline_s: float) -> None:
        """Make sure that the deadlines are checked at `deadline_s`. Most requests end before the current timer."""
        if deadline_s < self._timer_s:
            now_s = time.monotonic()
            self._timer_s = deadline_s
            self._loop.call_later(max(deadline_s - now_s, TIMER_RESOLUTION_S), partial(self._expire, deadline_s))

    def _expire(self, timer_s: float) -> None:
        """Resume the RPCs whose deadline has passed, unless a timer for an earlier deadline has replaced this one."""
        if timer_s != self._timer_s:
            return
        try:
            now_s = time.monotonic()
            self._resume_ready()  # If this process was stalled, the peers may have answered in time.
            for exchange, wait in [item for item in self._waiting.items() if item[1].deadline_s <= now_s]:
                self._end_wait(exchange, wait)
        finally:
            self._timer_s = math.inf
            self._wake_by(min((wait.deadline_s for wait in self._waiting.values()), default=math.inf))

    def _exchange(
        self, address: tuple[str, int], request: bytes, timeout_s: float, connect_s: float, transport: Transport
    ) -> _Steps[RpcOutcome]:
        """Send a request, and return its response frame or error."""
        error_class: type[UnreachableError] = NotConnectedError
        host, port = address
        try:
            connection: socket.socket | None = yield from _reuse(address, transport, connect_s)
            with contextlib.ExitStack() as unless_answered:
                connection = unless_answered.enter_context(
                    connection or (yield from self._connect(host, port, timeout_s, connect_s))
                )
                if not isinstance(connection, TlsSocket) and (secured := transport.secure(connection, address)):
                    connection = unless_answered.enter_context(secured)
                    yield from _shake_hands(secured, timeout_s)
                sent = _send_start(connection, request)
                error_class = UnreachableError
                if frame := (yield from _await_response(connection, request, sent, timeout_s)):
                    unless_answered.pop_all()
                    transport.release(connection)
                return frame
        except ProtocolError as error:
            return error
        except SlowUploadError as error:
            return SlowUploadError(f"{host}:{port}: {error}")
        except TimeoutError:
            return error_class(f"{host}:{port}: timed out")
        except OSError as error:
            reason = (
                os.strerror(error.errno)
                if error.errno and error.errno > 0 and not isinstance(error, ssl.SSLError)
                else str(error)
            )
            final_class = PortClosedError if isinstance(error, ConnectionRefusedError) else error_class
            return final_class(f"{host}:{port}: {reason}")

    def _connect(self, host: str, port: int, timeout_s: float, connect_s: float) -> _Steps[socket.socket]:
        """Connect to the host's first reachable address."""
        *others, last = yield from self._resolve(host, timeout_s)
        for address in others:
            try:
                return (yield from _open(address, port, min(connect_s, timeout_s / (len(others) + 1))))
            except OSError:
                continue
        try:
            return (yield from _open(last, port, connect_s))
        except OSError:
            self._dns_cache.pop(host, None)
            raise

    def _resolve(self, host: str, timeout_s: float) -> _Steps[list[str]]:
        """Return a host's addresses from the cache or from a lookup shared by all callers.

        The lookup continues if its callers time out, so the next attempt can use the result.
        """
        if is_ip_address(host):
            return [host]
        cached, expires_s = self._dns_cache.get(host, ([], 0.0))
        if (remaining_s := expires_s - time.monotonic()) > DNS_TTL_S / 2:
            return cached
        if (lookup := self._lookups.get(host)) is None:
            try:
                lookup = self._lookups[host] = self._resolvers.submit(resolve_host, host)
            except RuntimeError as error:  # No thread can be started.
                raise OSError(str(error)) from error
            lookup.add_done_callback(lambda done: self._loop.call_soon(partial(self._on_resolved, host, done)))
        if remaining_s > 0:
            return cached
        yield _Wait(time.monotonic() + timeout_s, lookup=lookup)
        return lookup.result(timeout=0)

    def _on_resolved(self, host: str, done: Future[list[str]]) -> None:
        """Cache the addresses from a finished DNS lookup, and occasionally drop expired cache entries."""
        del self._lookups[host]
        now_s = time.monotonic()
        if not done.cancelled() and done.exception() is None:
            self._dns_cache[host] = done.result(), now_s + DNS_TTL_S
        if now_s >= self._next_prune_s:  # Cloud nodes come and go under new names.
            self._dns_cache = {name: entry for name, entry in self._dns_cache.items() if entry[1] >= now_s}
            self._next_prune_s = now_s + DNS_TTL_S


def _reuse(address: tuple[str, int], transport: Transport, connect_s: float) -> _Steps[socket.socket | None]:
    """Return an idle connection that the peer has confirmed, or None."""
    if (connection := transport.take_idle(address)) is None:
        return None
    with contextlib.suppress(OSError), contextlib.ExitStack() as on_failure:
        on_failure.enter_context(connection).setblocking(False)
        yield from _shake_hands(connection, min(REUSE_TIMEOUT_S, connect_s / 4))
        on_failure.pop_all()
        return connection
    return None


def _shake_hands(connection: TlsSocket, timeout_s: float) -> _Steps[None]:
    deadline_s = time.monotonic() + timeout_s
    while True:
        with contextlib.suppress(BlockingIOError):
            connection.handshake()
            return
        if not (yield _Wait(deadline_s, connection, EVENT_READ)):
            raise TimeoutError


def _send_start(connection: socket.socket, request: bytes) -> int:
    """Send as much of a request as the socket takes at once, and return the number of bytes."""
    try:
        return connection.send(request, NO_SIGNAL)
    except BlockingIOError:
        return 0


def _open(address: str, port: int, timeout_s: float) -> _Steps[socket.socket]:
    """Connect to an IP address."""
    deadline_s, port = time.monotonic() + timeout_s, port & 0xFFFF  # Ports on the wire may have 32 bits.
    connection = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Only getaddrinfo understands the scope of an IPv6 address.
        target = socket.getaddrinfo(address, port)[0][4] if "%" in address else (address, port)
        if (code := connection.connect_ex(target)) not in (0, errno.EINPROGRESS):
            raise OSError(code, os.strerror(code))
        with contextlib.suppress(OSError):
            connection.getpeername()  # A nearby peer has accepted already.
            return connection
        if not (yield _Wait(deadline_s, connection, EVENT_WRITE)):
            raise TimeoutError
        if code := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))
        return connection
    except BaseException:
        connection.close()
        raise


def _await_response(connection: socket.socket, request: bytes, sent: int, timeout_s: float) -> _Steps[bytes | None]:
    """Send the rest of a request and return the response frame, or None if the peer closes without one.

    Raises TimeoutError, SlowUploadError, OSError or ProtocolError.
    """
    frames, size, now_s = FrameReader(1 << 30), len(request), time.monotonic()
    deadline_s = now_s + timeout_s
    check_s = now_s + timeout_s / PROGRESS_CHECKS if size > SMALL_REQUEST_BYTES else math.inf
    undelivered, advances, failure = size, 0, None
    while now_s < deadline_s:
        events = yield _Wait(min(deadline_s, check_s), connection, EVENT_READ | EVENT_WRITE * (sent < size))
        try:
            if events & EVENT_READ:
                if not (data := connection.recv(_READ_BYTES)):
                    break
                frames.feed(data)
                if (frame := frames.next_frame()) is not None:
                    return frame
            elif events:
                sent += connection.send(memoryview(request)[sent:], NO_SIGNAL)
        except BlockingIOError:
            pass  # The event was spurious.
        except OSError as error:
            failure = error
            break
        if (now_s := time.monotonic()) >= check_s:
            check_s = now_s + timeout_s / PROGRESS_CHECKS
            if (remaining := size - sent + unacknowledged_bytes(connection)) < undelivered:
                undelivered, advances, deadline_s = remaining, advances + 1, now_s + timeout_s
    else:
        raise TimeoutError
    if undelivered and advances > 1:
        raise SlowUploadError(f"the peer closed the connection before receiving the last {undelivered} of {size} bytes")
    if failure is not None:
        raise failure
    return None
