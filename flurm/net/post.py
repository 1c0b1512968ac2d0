"""Requests to many peers at a time: one thread waits for all those that do not answer at once.

So peers that take no connection, or never answer, hold no thread of those who ask them, and cost nobody else anything.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys
import threading
from collections.abc import Callable
from typing import Literal, NamedTuple

from flurm.net.hosts import addresses_of, connected, is_address
from flurm.net.rpc import DEFAULT_TIMEOUT_S, NobodyListens, NotConnected, TooLarge, Unreachable
from flurm.portable.sockets import unacknowledged
from flurm.threads import helper, pool
from protocol.errors import ProtocolError
from protocol.frame import FrameReader

Came = bytes | None | Unreachable | ProtocolError
"""A whole frame, None where the peer closed without one, or what went wrong."""
AT_ONCE = 256
"""Connections for what can wait, at a time: with two seconds of patience, that is 128 dead peers a second."""
FOUND_S = 300.0
"""How long the addresses of a host count, unless it takes no connection there. In the second half of that time they
are looked up anew, and nobody waits for it."""
LOOKUPS = 64
"""Hosts that are looked up at a time."""
OWN_LOOKUPS = 4
"""Threads that may wait for the name service by themselves; further ones leave their request to the post."""
BRIEFLY_S = 0.05
"""How long an answer is waited for on the thread that asks: a change of threads would cost a healthy peer more."""
SHORT = 32 << 10
"""Bytes that a connection takes at once."""
LOOKS = 10
"""How often within its time it is looked whether a larger request gets on."""
_CHUNK = 1 << 16
"""Bytes read at a time: memory for much more is mapped anew for each answer."""
_own_lookups = threading.Semaphore(OWN_LOOKUPS)


class Begun(NamedTuple):
    """A connection on which a request was sent, and as much of the answer as has come."""

    connection: socket.socket
    frames: FrameReader


def ask_briefly(address: tuple[str, int], request: bytes) -> Came | Begun | Literal["unsent"]:
    """Send a short request and wait for the answer for a moment."""
    if len(request) > SHORT:
        return "unsent"
    where = f"{address[0]}:{address[1]}"
    try:
        if (found := _looked_up(address[0])) is None:
            return "unsent"
        connection = connected(found, address[1], BRIEFLY_S)
    except TimeoutError:
        return "unsent"
    except OSError as error:
        return Unreachable(f"{where}: {error}")
    frames = FrameReader(1 << 30)
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(request)
        while (frame := frames.next_frame()) is None:
            if not (data := connection.recv(_CHUNK)):
                break
            frames.feed(data)
    except TimeoutError:
        return Begun(connection, frames)
    except (OSError, ProtocolError) as error:
        connection.close()
        return error if isinstance(error, ProtocolError) else Unreachable(f"{where}: {error}")
    connection.close()
    return frame


def _looked_up(host: str) -> list[str] | None:
    """None where others wait for the name service already. Raises OSError."""
    if is_address(host):
        return [host]
    if not _own_lookups.acquire(blocking=False):
        return None
    try:
        return addresses_of(host)
    finally:
        _own_lookups.release()


class Post:
    """`purpose` names the thread."""

    def __init__(self, purpose: str, at_once: int = AT_ONCE) -> None:
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(pool("resolves host names", LOOKUPS))
        self._room = asyncio.Semaphore(at_once)
        self._is_closed = False
        self._under_way: set[asyncio.Task[None]] = set()
        self._found: dict[str, tuple[list[str], float]] = {}
        """Host -> its addresses, and until when they count."""
        self._looking: dict[str, asyncio.Future[list[str]]] = {}
        self._prune_s = 0.0
        helper(purpose, self._run).start()

    def send(
        self,
        address: tuple[str, int],
        request: bytes,
        then: Callable[[Came], None],
        *,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        connect_s: float | None = None,
        can_wait: bool = False,
        begun: Begun | None = None,
    ) -> None:
        """Have a complete frame sent, and `then` called with what came back, on the thread that waits: it has to be
        quick there. Times as in `rpc.call`. `can_wait`: only so many such requests are under way at a time. `begun`: it
        was sent, and the answer is to come. The time of a large request begins anew for as long as it gets on."""
        patience_s = timeout_s if connect_s is None else min(connect_s, timeout_s)

        async def deliver() -> None:
            if can_wait:
                async with self._room:
                    then(await self._exchange(address, request, timeout_s, patience_s, begun))
            else:
                then(await self._exchange(address, request, timeout_s, patience_s, begun))

        with contextlib.suppress(RuntimeError):  # closed meanwhile
            self._loop.call_soon_threadsafe(self._begin, deliver)

    def close(self) -> None:
        """Wait for nothing more."""
        with contextlib.suppress(RuntimeError):  # it is
            self._loop.call_soon_threadsafe(self._end)

    def _end(self) -> None:
        self._is_closed = True
        self._loop.stop()

    def _begin(self, deliver: Callable[[], asyncio._CoroutineLike[None]]) -> None:
        if self._is_closed:
            return
        task = self._loop.create_task(deliver())
        self._under_way.add(task)  # the loop itself would forget it
        task.add_done_callback(self._under_way.discard)

    async def _exchange(
        self, address: tuple[str, int], request: bytes, timeout_s: float, connect_s: float, begun: Begun | None
    ) -> Came:
        host, port = address
        failure = NotConnected if begun is None else Unreachable
        try:
            async with asyncio.timeout(timeout_s) as limit:
                if begun is not None:
                    reader, writer = await asyncio.open_connection(sock=begun.connection)
                else:
                    reader, writer = await self._connect(host, port, connect_s, timeout_s)
                    failure = Unreachable
                    writer.write(request)
                try:
                    if len(request) > SHORT:
                        limit.reschedule(None)
                        return await _answer_to_large(reader, writer, len(request), timeout_s, f"{host}:{port}")
                    return await _frame(reader, begun.frames if begun is not None else FrameReader(1 << 30))
                finally:
                    writer.transport.abort()
        except ProtocolError as error:
            return error
        except TimeoutError:
            return failure(f"{host}:{port}: timed out")
        except OSError as error:
            why = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
            kind = NobodyListens if isinstance(error, ConnectionRefusedError) else failure
            return kind(f"{host}:{port}: {why}")

    async def _connect(
        self, host: str, port: int, connect_s: float, timeout_s: float
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """The time of the name service is not the peer's, nor that of one address the next one's."""
        *others, last = await self._addresses_of(host)
        for each in others:
            with contextlib.suppress(OSError):
                async with asyncio.timeout(min(connect_s, timeout_s / (len(others) + 1))):
                    return await asyncio.open_connection(each, port)
        try:
            async with asyncio.timeout(connect_s):
                return await asyncio.open_connection(last, port)
        except OSError:
            self._found.pop(host, None)
            raise

    async def _addresses_of(self, host: str) -> list[str]:
        """One look serves all who want the host, and the next attempt where they have given up by its end."""
        if is_address(host):
            return [host]
        known, until_s = self._found.get(host, ([], 0.0))
        if (left_s := until_s - self._loop.time()) > FOUND_S / 2:
            return known
        if (looking := self._looking.get(host)) is None:
            looking = self._looking[host] = self._loop.run_in_executor(None, addresses_of, host)
            looking.add_done_callback(lambda done: self._note(host, done))
        return known if left_s > 0 else await asyncio.shield(looking)

    def _note(self, host: str, done: asyncio.Future[list[str]]) -> None:
        del self._looking[host]
        now_s = self._loop.time()
        if not done.cancelled() and done.exception() is None:
            self._found[host] = done.result(), now_s + FOUND_S
        if now_s >= self._prune_s:  # nodes of a cloud come and go, each time with other names
            self._found = {name: found for name, found in self._found.items() if found[1] >= now_s}
            self._prune_s = now_s + FOUND_S

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_forever()
        for task in self._under_way:
            task.cancel()
        self._loop.run_until_complete(asyncio.gather(*self._under_way, return_exceptions=True))
        self._loop.close()


async def _frame(reader: asyncio.StreamReader, frames: FrameReader) -> bytes | None:
    while (frame := frames.next_frame()) is None:
        data = await reader.read(_CHUNK)
        if not data:
            return None
        frames.feed(data)
    return frame


async def _answer_to_large(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, size: int, timeout_s: float, where: str
) -> Came:
    """A slow line is not a dead one. Raises TimeoutError, OSError, ProtocolError."""
    loop = asyncio.get_running_loop()
    answer = loop.create_task(_frame(reader, FrameReader(1 << 30)))
    left, moves, until_s = size, 0, loop.time() + timeout_s
    try:
        while not (await asyncio.wait([answer], timeout=timeout_s / LOOKS))[0]:
            if (now := _on_its_way(writer)) < left:
                left, moves, until_s = now, moves + 1, loop.time() + timeout_s
            elif loop.time() >= until_s:
                raise TimeoutError
    finally:
        answer.cancel()
    if left and moves > 1 and (answer.exception() is not None or answer.result() is None):
        return TooLarge(f"{where}: the peer closed the connection before receiving the last {left} of {size} bytes")
    return answer.result()


def _on_its_way(writer: asyncio.StreamWriter) -> int:
    if writer.is_closing():
        return sys.maxsize
    return writer.transport.get_write_buffer_size() + unacknowledged(writer.get_extra_info("socket"))
