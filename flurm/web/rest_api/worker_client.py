"""The controller's side of the REST worker (`flurm.web.rest_api.worker`): the life of the process, and channels to it.

An HTTP server starts a worker on demand and stops it when it is idle. After a hot upgrade or a reconfiguration, new
requests get a new worker, with the new code and no cached user names, while the old one finishes its responses.
Everything here runs on the server's event loop.
"""

import asyncio
import contextlib
import errno
import socket
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

import structlog

from flurm.controller.environment import ControllerEnvironment
from flurm.net.persistent import PersistentRpcError
from flurm.otp.code.children import describe_code, start_python
from flurm.util.threads import background_thread
from flurm.web.rest_api.worker import messages
from protocol.chunked_body import Body, iter_blocks

ENTRY_POINT = "flurm.web.rest_api.worker.server:serve"
IDLE_TIMEOUT_S = 120.0
SILENCE_TIMEOUT_S = 300.0
"""A worker that makes no progress on a request for this long is killed."""
START_BACKOFF_S = 60.0
MAX_REQUESTS = 64
MAX_REPLY_BYTES = 2 << 30
"""No further large request is accepted while the RPC replies under conversion add up to this size."""
MODERATE_REPLY_BYTES, RESERVED_REQUESTS = 2 << 20, 192
"""Requests with replies below this size have additional slots, which slow downloads of large listings cannot fill."""
MAX_EXPORTS = 2
EXPORT_WAIT_S = 30.0
_BUSY_MESSAGE = "too many large responses are being sent; try again shortly"

log = structlog.get_logger(__name__)


class WorkerError(Exception):
    """The REST worker could not be started, has exited or has stopped responding."""


class WorkerManager:
    """The owner of one HTTP server's REST worker."""

    def __init__(self, env: ControllerEnvironment) -> None:
        """Start without a worker."""
        self._env = env
        self._worker: _Worker | None = None
        self._reply_sizes: list[int] = []
        self._export_slots = asyncio.Semaphore(MAX_EXPORTS)
        self._next_start_s = 0.0

    @property
    def is_backing_off(self) -> bool:
        """Whether a worker has failed to start too recently to try again."""
        return time.monotonic() < self._next_start_s

    def back_off(self) -> None:
        """Record that no worker could be started."""
        self._next_start_s = time.monotonic() + START_BACKOFF_S

    async def acquire_export_slot(self, holder: contextlib.ExitStack) -> None:
        """Wait for the right to hold a job export until `holder` is closed. Raises PersistentRpcError on a timeout."""
        try:
            async with asyncio.timeout(EXPORT_WAIT_S):
                await self._export_slots.acquire()
        except TimeoutError:
            raise PersistentRpcError(errno.EAGAIN, _BUSY_MESSAGE) from None
        holder.callback(self._export_slots.release)

    @contextlib.contextmanager
    def admit(self, reply_bytes: int) -> Iterator[None]:
        """Count a request whose RPC replies have this size against the limits, or raise PersistentRpcError."""
        sizes = self._reply_sizes
        if reply_bytes < MODERATE_REPLY_BYTES:
            is_full = len(sizes) >= MAX_REQUESTS + RESERVED_REQUESTS
        else:
            is_full = len(sizes) >= MAX_REQUESTS or sum(sizes) >= MAX_REPLY_BYTES
        if is_full:
            raise PersistentRpcError(errno.EAGAIN, _BUSY_MESSAGE)
        sizes.append(reply_bytes)
        try:
            yield
        finally:
            sizes.remove(reply_bytes)

    @contextlib.contextmanager
    def open_channel(self) -> Iterator[WorkerChannel]:
        """Open a channel for one request. Leaving the block cancels the request. Raises WorkerError."""
        with contextlib.ExitStack() as stack:
            try:
                channel = stack.enter_context(self._current_worker().open_channel())
            except OSError as error:
                raise WorkerError(f"could not be started: {error}") from error
            yield channel

    def _current_worker(self) -> _Worker:
        """Return a running worker with the current code and configuration. Raises OSError."""
        upgrader, worker = self._env.upgrader, self._worker
        code = (upgrader.current, upgrader.reload_count) if upgrader else None
        if worker is None or worker.code != code or worker.config is not self._env.config or not worker.is_usable:
            if worker is not None:
                worker.retire()
            variables = describe_code(upgrader.loader if upgrader else None)
            worker = self._worker = _Worker(code, self._env.config, variables)
        return worker


class _Worker:
    """A REST worker process. `code` and `config` identify what the controller ran when it was started."""

    def __init__(self, code: object, config: object, variables: dict[str, str]) -> None:
        """Start the process, and a task that stops it when it is no longer needed. Raises OSError."""
        self.code, self.config = code, config
        self._control, stdin = socket.socketpair()
        with stdin, contextlib.ExitStack() as on_failure:
            on_failure.enter_context(self._control)
            self._process = start_python(ENTRY_POINT, variables, stdin.fileno())
            on_failure.pop_all()
        self._control.setblocking(False)
        self._channel_count, self._idle_timeout_s = 0, IDLE_TIMEOUT_S
        self._is_retired = False
        self._changed = asyncio.Event()
        self._task = asyncio.create_task(self._wait_until_idle())
        self._task.add_done_callback(lambda _: self.stop())  # The task is cancelled when the HTTP server stops.

    @property
    def is_usable(self) -> bool:
        """Whether the process has not exited and is not being stopped."""
        return not self._is_retired and not self._task.done() and self._process.poll() is None

    @contextlib.contextmanager
    def open_channel(self) -> Iterator[WorkerChannel]:
        """Pass the process a new channel, and keep it running while that is open. Raises OSError."""
        local, remote = socket.socketpair()
        with local:
            with remote:
                socket.send_fds(self._control, [b"\0"], [remote.fileno()])
            local.setblocking(False)
            self._channel_count += 1
            try:
                yield WorkerChannel(local, self)
            finally:
                self._channel_count -= 1
                self._changed.set()

    def retire(self) -> None:
        """Stop the process as soon as it has no requests, and give it no new ones."""
        self._is_retired, self._idle_timeout_s = True, 0
        self._changed.set()

    def stop(self) -> None:
        """Kill the process, which has nothing to save."""
        self._control.close()
        self._process.kill()
        background_thread("waits for the REST worker process to exit", self._process.wait).start()

    async def _wait_until_idle(self) -> None:
        """Return once the process has had no request for the idle timeout."""
        while True:
            self._changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if self._channel_count else self._idle_timeout_s):
                    await self._changed.wait()
            if not self._channel_count and not self._changed.is_set():
                return


class WorkerChannel:
    """The controller's end of the channel for one request. Its methods raise WorkerError."""

    def __init__(self, sock: socket.socket, worker: _Worker) -> None:
        """Wrap a non-blocking socket whose other end `worker` has."""
        self._socket, self._worker, self._loop = sock, worker, asyncio.get_running_loop()

    async def send(self, message: object, payload: Body = b"") -> None:
        """Send a message, and its payload block by block."""
        async with self._watch_worker():
            await self._loop.sock_sendall(self._socket, messages.encode(message, len(payload)))
            for block in filter(None, iter_blocks(payload)):
                await self._loop.sock_sendall(self._socket, block)

    async def send_socket(self, descriptor: int) -> None:
        """Give the worker a duplicate of a socket. This never suspends, so the descriptor stays valid."""
        async with self._watch_worker():
            socket.send_fds(self._socket, [b"\0"], [descriptor])

    async def receive(self) -> tuple[Any, bytes]:
        """Return the next message and its payload. Raises PersistentRpcError if the request has failed."""
        async with self._watch_worker():
            sizes = messages.HEADER.unpack(await self._read(messages.HEADER.size))
            data, payload = [await self._read(size) for size in sizes]
        if isinstance(message := messages.decode(data), messages.Failed):
            if message.traceback:
                log.error("REST worker process failed to convert a response", traceback=message.traceback)
            raise PersistentRpcError(message.code, message.text)
        return message, payload

    async def _read(self, size: int) -> bytes:
        """Read exactly `size` bytes. Raises OSError."""
        data = bytearray()
        while len(data) < size:
            if not (part := await self._loop.sock_recv(self._socket, size - len(data))):
                raise ConnectionResetError
            data += part
        return bytes(data)

    @contextlib.asynccontextmanager
    async def _watch_worker(self) -> AsyncIterator[None]:
        """Raise WorkerError if the worker exits or hangs during the block, and make sure that it is not used again."""
        try:
            async with asyncio.timeout(SILENCE_TIMEOUT_S):
                yield
        except OSError as error:
            self._worker.retire()  # If only this channel has failed, the other responses can still finish.
            if isinstance(error, TimeoutError):
                self._worker.stop()
                raise WorkerError(f"was killed after {SILENCE_TIMEOUT_S:g} s without progress") from None
            raise WorkerError("exited or dropped the request") from error
