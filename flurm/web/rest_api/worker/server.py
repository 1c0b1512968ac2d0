"""The REST worker's main loop. Each request has a thread, so that a slow client delays no other."""

import contextlib
import errno
import gc
import os
import resource
import select
import socket
import time
import traceback
from typing import TYPE_CHECKING, Any, NoReturn, cast

from flurm.config import Config
from flurm.core.users.index import UserIndex
from flurm.net.persistent import PersistentRpcError
from flurm.net.rpc import UnreachableError
from flurm.slurm import name_service
from flurm.slurm.cluster_accounts import ClusterAccounts
from flurm.util.threads import background_thread
from flurm.web.rest_api.execution import ApiResponse, PackedCall
from flurm.web.rest_api.packed import PackedReply, Rpc
from flurm.web.rest_api.worker import messages as m
from protocol.errno import Errno

if TYPE_CHECKING:
    from protocol.auth import FrameSigner


NICE_INCREMENT = 5
"""Leaves the worker a quarter of a CPU that it shares with a busy process, so that clients do not time out."""
MAX_MEMORY_BYTES = 4 << 30
PROGRESS_INTERVAL_S = 1.0
_DISCARD_BYTES = 64 << 10
_GC_THRESHOLD = 100_000
"""Higher than the number of objects in a chunk of converted records, which reference counting frees."""


def serve() -> NoReturn:
    """Answer requests until standard input is closed, as it also is when the controller dies."""
    os.nice(NICE_INCREMENT)
    with contextlib.suppress(ValueError, OSError):  # A lower limit is in force, or the system has no such limit.
        resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    gc.freeze()
    gc.set_threshold(_GC_THRESHOLD)
    control = socket.socket(fileno=0)
    with contextlib.suppress(ConnectionError):
        while True:
            channel = _receive_socket(control)
            try:
                background_thread("converts a REST listing", _Conversation(channel).run).start()
            except MemoryError, RuntimeError:  # The controller logs the closed channel and tries a new worker.
                channel.close()
    os._exit(0)


def _receive_socket(channel: socket.socket) -> socket.socket:
    """Wait for a socket that the controller passes. Raises ConnectionError if it has closed the channel."""
    if not (descriptors := socket.recv_fds(channel, 1, 1)[1]):
        raise ConnectionResetError
    return socket.socket(fileno=descriptors[0])


class _Conversation:
    """The worker's side of one request."""

    def __init__(self, channel: socket.socket) -> None:
        """Take over the request's channel to the controller."""
        self._channel = channel

    def run(self) -> None:
        """Answer the request, and report any failure to the controller."""
        with self._channel, contextlib.suppress(ConnectionError):  # The controller has cancelled the request.
            try:
                self._answer(self._receive()[0])
            except PersistentRpcError as error:
                self._send(m.Failed(error.code, str(error)))
            except MemoryError:
                text = "the REST worker process is out of memory; request fewer records or try again later"
                self._send(m.Failed(errno.EAGAIN, text, traceback.format_exc()))
            except Exception:  # The controller logs it.
                text = "the REST worker process failed to convert the response; see the controller's log"
                self._send(m.Failed(Errno.SLURM_ERROR, text, traceback.format_exc()))
            # After a failure, the controller may still have to finish sending a reply before it reads the error.
            while self._channel.recv(_DISCARD_BYTES):
                pass

    def _answer(self, task: m.Task) -> None:
        """Execute the request, and return a short body to the controller or stream a long one to the client."""
        if task.directory is not None:
            accounts = ClusterAccounts(UserIndex(task.directory))
            name_service.use_directory(lambda: accounts)
        config = Config(cluster_name=task.cluster_name, accounting_storage_type=task.accounting_storage_type)
        signer = cast("FrameSigner", None)  # Only pings sign messages themselves, and they are never handed over.
        response = ApiResponse(task.request, lambda version: PackedCall(version, config, self._fetch, signer))
        chunk = response.next_chunk(task.chunk_bytes)
        self._send(m.Started(response.error, response.is_finished), chunk if response.is_finished else b"")
        if not response.is_finished:
            with _receive_socket(self._channel) as client:
                is_complete = self._stream(client, chunk, response, task)
            self._send(m.Finished(is_complete))

    def _stream(self, client: socket.socket, chunk: bytes, response: ApiResponse, task: m.Task) -> bool:
        """Send `chunk` and the rest of the body to the client. Return whether it has taken everything."""
        reported_s = time.monotonic()
        while chunk:
            framed = b"%x\r\n%b\r\n" % (len(chunk), chunk) if task.is_chunked else chunk
            if not self._write(client, framed, task.client_timeout_s):
                return False
            if time.monotonic() >= reported_s + PROGRESS_INTERVAL_S:
                self._send(m.Progress())
                reported_s = time.monotonic()
            chunk = response.next_chunk(task.chunk_bytes)
        return True

    def _write(self, client: socket.socket, data: bytes, timeout_s: float) -> bool:
        """Write to the client's non-blocking socket. Return False on a timeout, disconnection or cancellation."""
        remaining, deadline_s = memoryview(data), time.monotonic() + timeout_s
        while remaining:
            cancelled, writable, _ = select.select([self._channel], [client], [], max(0, deadline_s - time.monotonic()))
            if cancelled or not writable:
                return False
            try:
                remaining = remaining[client.send(remaining) :]
            except BlockingIOError:
                continue
            except OSError:
                return False
        return True

    def _fetch(self, rpc: Rpc) -> PackedReply:
        """Have the controller make an RPC as the requesting user. Raises PersistentRpcError or UnreachableError."""
        self._send(rpc)
        reply, body = self._receive()
        if isinstance(reply, m.RpcFailure):
            raise UnreachableError(reply.text) if reply.code is None else PersistentRpcError(reply.code, reply.text)
        return PackedReply(reply.msg_type, reply.version, body)

    def _send(self, message: object, payload: bytes = b"") -> None:
        """Send a message to the controller."""
        self._channel.sendall(m.encode(message, len(payload)) + payload)

    def _receive(self) -> tuple[Any, bytes]:
        """Wait for the controller's next message and return it with its payload."""
        data, payload = map(self._read, m.HEADER.unpack(self._read(m.HEADER.size)))
        return m.decode(data), payload

    def _read(self, size: int) -> bytes:
        """Read exactly `size` bytes from the controller. Raises ConnectionError if it has closed the channel."""
        data = b""
        while len(data) < size:
            if not (part := self._channel.recv(size - len(data), socket.MSG_WAITALL)):
                raise ConnectionResetError
            data += part
        return data
