"""Concurrent RPCs to many peers, with one thread waiting for all responses that are not immediate.

An unreachable or unresponsive peer therefore occupies none of the caller's threads and delays no other request.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Literal, NamedTuple

from flurm.net.hosts import connect_any, is_ip_address, resolve_host
from flurm.net.rpc import DEFAULT_TIMEOUT_S, NotConnectedError, PortClosedError, SlowUploadError, UnreachableError
from flurm.portable.sockets import unacknowledged_bytes
from flurm.util.linked_pool import LinkedPool
from flurm.util.supervised_threads import LinkedThread, call_if_killed
from protocol.errors import ProtocolError
from protocol.frame import FrameReader

RpcOutcome = bytes | None | UnreachableError | ProtocolError
"""A complete response frame, None if the peer closed without one, or the error."""
MAX_THROTTLED_REQUESTS = 256
"""The limit on concurrent low-priority requests. With a 2 s timeout, that covers 128 dead peers per second."""
DNS_TTL_S = 300.0
"""How long resolved addresses are cached unless a connection fails.

They are refreshed in the background during the second half of this time.
"""
RESOLVER_THREADS = 64
MAX_INLINE_LOOKUPS = 4
"""How many calling threads may block on DNS. Further requests go to the fan-out thread."""
INLINE_TIMEOUT_S = 0.05
"""How long the calling thread waits for a response itself. For a healthy peer, a thread switch would cost more."""
SMALL_REQUEST_BYTES = 32 << 10
"""The largest request that fits in the socket buffer in one write."""
PROGRESS_CHECKS = 10
"""How many times per timeout period a large request is checked for progress."""
_READ_BYTES = 1 << 16
"""A much larger read buffer would need a new memory mapping for each response."""
_inline_lookups = threading.Semaphore(MAX_INLINE_LOOKUPS)


class InFlightRequest(NamedTuple):
    """A connection on which a request was sent, with the part of the response received so far."""

    connection: socket.socket
    frames: FrameReader


def try_inline_rpc(address: tuple[str, int], request: bytes) -> RpcOutcome | InFlightRequest | Literal["unsent"]:
    """Send a small Slurm RPC on the calling thread and wait briefly for the response.

    Return the response frame, an error, None if the peer closed without one, or an `InFlightRequest` if the response is
    still pending. Return "unsent" if the request is large, or resolving or connecting would take too long.
    """
    if len(request) > SMALL_REQUEST_BYTES:
        return "unsent"
    peer = f"{address[0]}:{address[1]}"
    try:
        if (addresses := _try_resolve(address[0])) is None:
            return "unsent"
        connection = connect_any(addresses, address[1], INLINE_TIMEOUT_S)
    except TimeoutError:
        return "unsent"
    except OSError as error:
        return UnreachableError(f"{peer}: {error}")
    frames = FrameReader(1 << 30)
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(request)
        while (frame := frames.next_frame()) is None:
            if not (data := connection.recv(_READ_BYTES)):
                break
            frames.feed(data)
    except TimeoutError:
        return InFlightRequest(connection, frames)
    except (OSError, ProtocolError) as error:
        connection.close()
        return error if isinstance(error, ProtocolError) else UnreachableError(f"{peer}: {error}")
    connection.close()
    return frame


def _try_resolve(host: str) -> list[str] | None:
    """Resolve a host, or return None if too many threads are already waiting for DNS. Raises OSError."""
    if is_ip_address(host):
        return [host]
    if not _inline_lookups.acquire(blocking=False):
        return None
    try:
        return resolve_host(host)
    finally:
        _inline_lookups.release()


class RpcFanout:
    """An event loop thread that runs many RPCs concurrently. `purpose` names the thread."""

    def __init__(self, purpose: str, max_throttled: int = MAX_THROTTLED_REQUESTS) -> None:
        """Start the event loop thread, named after `purpose`, that sends RPCs and awaits their responses.

        At most `max_throttled` of the requests that are marked as throttled run at once.
        """
        self._loop = asyncio.new_event_loop()
        self._resolvers = LinkedPool("resolves host names", RESOLVER_THREADS, expected=(OSError,))
        self._throttle = asyncio.Semaphore(max_throttled)
        self._is_closed = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._dns_cache: dict[str, tuple[list[str], float]] = {}
        """Maps a host to its addresses and their expiry time."""
        self._lookups: dict[str, asyncio.Future[list[str]]] = {}
        self._next_prune_s = 0.0
        LinkedThread(purpose, self._run).start()
        call_if_killed(self.close)

    def send(
        self,
        address: tuple[str, int],
        request: bytes,
        on_done: Callable[[RpcOutcome], None],
        *,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        connect_s: float | None = None,
        throttled: bool = False,
        in_flight: InFlightRequest | None = None,
    ) -> None:
        """Send an encoded request in the background, and call `on_done` with the outcome.

        `on_done` runs on the event loop thread and must not block. Timeouts are as in `rpc.call`, but a large request's
        timeout restarts while it makes progress. Only a limited number of `throttled` requests run at once. With
        `in_flight`, the request was already sent and only the response is awaited.
        """
        connect_timeout_s = timeout_s if connect_s is None else min(connect_s, timeout_s)

        async def deliver() -> None:
            """Perform the RPC, first waiting for a free slot if it is throttled, and report its outcome."""
            if throttled:
                async with self._throttle:
                    on_done(await self._exchange(address, request, timeout_s, connect_timeout_s, in_flight))
            else:
                on_done(await self._exchange(address, request, timeout_s, connect_timeout_s, in_flight))

        with contextlib.suppress(RuntimeError):  # The loop has been closed.
            self._loop.call_soon_threadsafe(self._start_task, deliver)

    def close(self) -> None:
        """Stop the event loop and abandon the pending requests."""
        with contextlib.suppress(RuntimeError):  # Already closed.
            self._loop.call_soon_threadsafe(self._stop_loop)

    def _stop_loop(self) -> None:
        """Refuse new RPCs and stop the asyncio event loop, which abandons those pending. Runs on that loop."""
        if not self._is_closed:
            self._is_closed = True
            self._loop.stop()

    def _start_task(self, deliver: Callable[[], asyncio._CoroutineLike[None]]) -> None:
        """Run the RPC coroutine `deliver()` as a task on the event loop, unless the loop is stopping."""
        if self._is_closed:
            return
        task = self._loop.create_task(deliver())
        self._tasks.add(task)  # The loop keeps only a weak reference.
        task.add_done_callback(self._tasks.discard)

    async def _exchange(
        self,
        address: tuple[str, int],
        request: bytes,
        timeout_s: float,
        connect_s: float,
        in_flight: InFlightRequest | None,
    ) -> RpcOutcome:
        """Send a request, or resume one in flight, and return its response frame or error."""
        host, port = address
        error_class = NotConnectedError if in_flight is None else UnreachableError
        try:
            async with asyncio.timeout(timeout_s) as limit:
                if in_flight is not None:
                    with in_flight.connection as connection:
                        connection.setblocking(False)
                        return await _read_frame(partial(self._loop.sock_recv, connection), in_flight.frames)
                connection = await self._connect(host, port, connect_s, timeout_s)
                error_class = UnreachableError
                if len(request) > SMALL_REQUEST_BYTES:
                    limit.reschedule(None)
                    return await _exchange_large_request(connection, request, timeout_s, f"{host}:{port}")
                with connection:  # An asyncio stream takes several more system calls and turns of the event loop.
                    await self._loop.sock_sendall(connection, request)
                    return await _read_frame(partial(self._loop.sock_recv, connection), FrameReader(1 << 30))
        except ProtocolError as error:
            return error
        except TimeoutError:
            return error_class(f"{host}:{port}: timed out")
        except OSError as error:
            reason = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
            final_class = PortClosedError if isinstance(error, ConnectionRefusedError) else error_class
            return final_class(f"{host}:{port}: {reason}")

    async def _connect(self, host: str, port: int, connect_s: float, timeout_s: float) -> socket.socket:
        """Connect to the host's first reachable address. Each has its own timeout, which excludes DNS time."""
        *others, last = await self._resolve(host)
        for address in others:
            with contextlib.suppress(OSError):
                async with asyncio.timeout(min(connect_s, timeout_s / (len(others) + 1))):
                    return await _open_socket(address, port)
        try:
            async with asyncio.timeout(connect_s):
                return await _open_socket(last, port)
        except OSError:
            self._dns_cache.pop(host, None)
            raise

    async def _resolve(self, host: str) -> list[str]:
        """Return a host's addresses from the cache or from a lookup shared by all callers.

        The lookup continues if its callers time out, so the next attempt can use the result.
        """
        if is_ip_address(host):
            return [host]
        cached, expires_s = self._dns_cache.get(host, ([], 0.0))
        if (remaining_s := expires_s - self._loop.time()) > DNS_TTL_S / 2:
            return cached
        if (lookup := self._lookups.get(host)) is None:
            lookup = self._lookups[host] = self._loop.run_in_executor(self._resolvers, resolve_host, host)
            lookup.add_done_callback(lambda done: self._on_resolved(host, done))
        return cached if remaining_s > 0 else await asyncio.shield(lookup)

    def _on_resolved(self, host: str, done: asyncio.Future[list[str]]) -> None:
        """Cache the addresses from a finished DNS lookup, and occasionally drop expired cache entries."""
        del self._lookups[host]
        now_s = self._loop.time()
        if not done.cancelled() and done.exception() is None:
            self._dns_cache[host] = done.result(), now_s + DNS_TTL_S
        if now_s >= self._next_prune_s:  # Cloud nodes come and go under new names.
            self._dns_cache = {name: entry for name, entry in self._dns_cache.items() if entry[1] >= now_s}
            self._next_prune_s = now_s + DNS_TTL_S

    def _run(self) -> None:
        """Run the RPC event loop on this thread until it is stopped, then cancel the pending requests."""
        asyncio.set_event_loop(self._loop)
        try:
            self._loop.run_forever()
        finally:
            self._is_closed = True
            self._resolvers.shutdown(wait=False, cancel_futures=True)
            for task in self._tasks:
                task.cancel()
            with contextlib.closing(self._loop):
                self._loop.run_until_complete(asyncio.gather(*self._tasks, return_exceptions=True))


async def _open_socket(address: str, port: int) -> socket.socket:
    """Return a non-blocking socket that is connected to an IP address. Raises OSError."""
    connection = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(connection, (address, port))
    except BaseException:
        connection.close()
        raise
    return connection


async def _read_frame(read: Callable[[int], Awaitable[bytes]], frames: FrameReader) -> bytes | None:
    """Feed a stream into `frames` until a Slurm message is complete. Return None if the stream ends."""
    while (frame := frames.next_frame()) is None:
        data = await read(_READ_BYTES)
        if not data:
            return None
        frames.feed(data)
    return frame


async def _exchange_large_request(connection: socket.socket, request: bytes, timeout_s: float, peer: str) -> RpcOutcome:
    """Send a request that may not fit in the socket buffer, close the connection and return the outcome."""
    reader, writer = await asyncio.open_connection(sock=connection)
    try:
        writer.write(request)
        return await _await_large_request(reader, writer, len(request), timeout_s, peer)
    finally:
        writer.transport.abort()


async def _await_large_request(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, size: int, timeout_s: float, peer: str
) -> RpcOutcome:
    """Wait for the response to a large request, extending the timeout while the upload makes progress.

    Raises TimeoutError, OSError or ProtocolError.
    """
    loop = asyncio.get_running_loop()
    response = loop.create_task(_read_frame(reader.read, FrameReader(1 << 30)))
    unsent, advances, deadline_s = size, 0, loop.time() + timeout_s
    try:
        while not (await asyncio.wait([response], timeout=timeout_s / PROGRESS_CHECKS))[0]:
            if (unacked := _unacknowledged_bytes(writer)) < unsent:
                unsent, advances, deadline_s = unacked, advances + 1, loop.time() + timeout_s
            elif loop.time() >= deadline_s:
                raise TimeoutError
    finally:
        response.cancel()
    if unsent and advances > 1 and (response.exception() is not None or response.result() is None):
        return SlowUploadError(
            f"{peer}: the peer closed the connection before receiving the last {unsent} of {size} bytes"
        )
    return response.result()


def _unacknowledged_bytes(writer: asyncio.StreamWriter) -> int:
    """Return how many written bytes the peer's TCP has not acknowledged, or sys.maxsize if closing."""
    if writer.is_closing():
        return sys.maxsize
    return writer.transport.get_write_buffer_size() + unacknowledged_bytes(writer.get_extra_info("socket"))
