"""The gateway's routes that join a WebSocket to the web UI, or to a service in a caller's job (`protocol.tunnels`).

The controller only signs the request for the node and, if the job has no tunnel server, adds a step. The data passes
through this process alone.
"""

import contextlib
import re
import secrets
import socket
import struct
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import anyio
import msgspec
from anyio.abc import ByteStream, SocketAttribute
from anyio.streams.buffered import BufferedByteReceiveStream
from starlette.websockets import WebSocket, WebSocketDisconnect

from flurm.config.discovery import UI_SOCKET
from flurm.controller.gateway import job_access, on_behalf
from flurm.controller.gateway.handling import Caller, HttpError, config_of, in_controller
from flurm.controller.gateway.messages import UiUser
from flurm.controller.gateway.relay import peer_of
from flurm.controller.gateway.tls_stream import TlsStream
from flurm.net import rpc
from flurm.net.tls_client import DaemonClient
from flurm.net.transport import switched_cluster
from flurm.util.keepalive import enable_keepalive
from protocol import tunnels
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.tls_streams import encode_greeting

MAX_TUNNELS_PER_USER, MAX_TUNNELS = 64, 512
NODE_TIMEOUT_S, RETRY_DELAY_S, MAX_RETRY_DELAY_S = 10.0, 0.05, 1.0
SETTLE_TIMEOUT_S = 2.0
"""How long this controller may take to learn of a job's start from the leader."""
_STREAM_ERRORS = (
    OSError, anyio.BrokenResourceError, anyio.ClosedResourceError, anyio.IncompleteRead, anyio.DelimiterNotFound,
    anyio.EndOfStream,
)  # fmt: skip

_open_by_uid = Counter[int]()
_step_locks: dict[int, anyio.Lock] = {}
"""A lock for each user with tunnels, so that simultaneous tunnels to a job add only one step."""


class Tunnel:
    """A connection to a service, which has answered with its greeting."""

    def __init__(self, stream: ByteStream, reader: BufferedByteReceiveStream, greeting: bytes) -> None:
        """Take the connection, and the reader that may hold its first bytes."""
        self._stream, self._reader, self._greeting = stream, reader, greeting

    async def relay(self, websocket: WebSocket) -> None:
        """Accept the WebSocket, and copy data until either side closes."""
        with contextlib.suppress(WebSocketDisconnect, OSError):
            await websocket.accept()
            await websocket.send_bytes(self._greeting)
            async with anyio.create_task_group() as group:
                group.start_soon(self._copy_to_client, websocket, group.cancel_scope)
                await self._copy_to_node(websocket)
                group.cancel_scope.cancel()

    async def _copy_to_client(self, websocket: WebSocket, scope: anyio.CancelScope) -> None:
        try:
            async for data in self._reader:
                await websocket.send_bytes(data)
            _set_reset_on_close(self._stream, False)
            await websocket.send_bytes(b"")
        except (WebSocketDisconnect, *_STREAM_ERRORS):
            scope.cancel()

    async def _copy_to_node(self, websocket: WebSocket) -> None:
        with contextlib.suppress(*_STREAM_ERRORS):
            while (data := (await websocket.receive()).get("bytes")) is not None:
                await (self._stream.send(data) if data else self._stream.send_eof())


@contextlib.asynccontextmanager
async def open_tunnel(websocket: WebSocket, caller: Caller) -> AsyncIterator[Tunnel]:
    """Connect to a service in the caller's job. Raises HttpError."""
    job, service = websocket.path_params["job"], websocket.path_params["service"]
    key = websocket.query_params.get("key", "")
    if not re.fullmatch("[0-9]{1,10}", job) or not tunnels.is_service(service):
        raise HttpError(400, f"expected a job ID, and {tunnels.SSH}, {tunnels.JUPYTER} or a port from 1 to 65535")
    if (key or service == tunnels.SSH) and not tunnels.PUBLIC_KEY.fullmatch(key):
        raise HttpError(400, "expected an Ed25519 public key")
    request = msgspec.json.encode(tunnels.TunnelRequest(service=service, key=key))
    with _counted(caller.uid):
        stream, if_closed = await _reach_server(websocket, caller, int(job), request)
        async with stream:
            yield await _await_greeting(stream, if_closed)


@contextlib.asynccontextmanager
async def open_web_ui(websocket: WebSocket, caller: Caller) -> AsyncIterator[Tunnel]:
    """Connect to this controller's web UI as the caller. Raises HttpError."""
    with _counted(caller.uid):
        async with contextlib.AsyncExitStack() as stack:
            try:
                path = Path(config_of(websocket).state_dir, UI_SOCKET)
                stream = await stack.enter_async_context(await anyio.connect_unix(path))
                await stream.send(msgspec.json.encode(UiUser(caller, peer_of(websocket))) + b"\n")
            except _STREAM_ERRORS:
                raise HttpError(503, "the controller's web UI is not running") from None
            yield Tunnel(stream, BufferedByteReceiveStream(stream), b"{}")


@contextlib.contextmanager
def _counted(uid: int) -> Iterator[None]:
    """Count a tunnel against the limits. Raises HttpError."""
    if _open_by_uid[uid] >= MAX_TUNNELS_PER_USER:
        raise HttpError(429, f"you have {MAX_TUNNELS_PER_USER} open tunnels; close some")
    if _open_by_uid.total() >= MAX_TUNNELS:
        raise HttpError(503, f"the gateway has {MAX_TUNNELS} open tunnels")
    _open_by_uid[uid] += 1
    _step_locks.setdefault(uid, anyio.Lock())
    try:
        yield
    finally:
        _open_by_uid[uid] -= 1
        if not _open_by_uid[uid]:
            del _open_by_uid[uid], _step_locks[uid]


async def _reach_server(
    websocket: WebSocket, caller: Caller, job_id: int, request: bytes
) -> tuple[ByteStream, HttpError]:
    """Connect to a job's tunnel server, which is started if necessary. Raises HttpError.

    Returns the connection, and the error to raise if it closes before the server's greeting.
    """
    start_s, delay_s, has_lock = anyio.current_time(), RETRY_DELAY_S, False
    step_id: int | None = None
    async with contextlib.AsyncExitStack() as stack:
        while anyio.current_time() < start_s + tunnels.START_TIMEOUT_S:
            try:
                signed = await in_controller(websocket, job_access.sign_tunnel_request, caller, job_id, request)
            except HttpError as error:
                if error.status not in (404, 409) or anyio.current_time() > start_s + SETTLE_TIMEOUT_S:
                    raise
            else:
                if not isinstance(result := await _ask_node(signed), int):
                    if step_id is not None:  # A new step accepts connections before its server has started.
                        return result, job_access.failed_step(job_id, step_id)
                    text = f"job {job_id} on node {signed.node} closed the tunnel; it may be ending"
                    return result, HttpError(502, text)
                if result == tunnels.NO_SERVER and not has_lock:
                    await stack.enter_async_context(_step_locks[caller.uid])
                    has_lock = True
                    continue
                if result == tunnels.NO_SERVER and step_id is None:
                    request_id = f"gateway/{caller.uid}/{secrets.token_urlsafe(18)}"
                    step_id = await in_controller(websocket, job_access.add_server_step, caller, job_id, request_id)
                elif step_id is not None:
                    await in_controller(websocket, job_access.require_live_step, job_id, step_id)
            await anyio.sleep(delay_s := min(1.5 * delay_s, MAX_RETRY_DELAY_S))
    raise HttpError(502, f"the step for connections to job {job_id} did not start; see `sacct -j {job_id}`")


async def _ask_node(request: job_access.NodeRequest) -> ByteStream | int:
    """Return the connection that flurmd has passed to the job, or the reason to try again. Raises HttpError."""
    async with contextlib.AsyncExitStack() as stack:
        try:
            with anyio.fail_after(NODE_TIMEOUT_S):
                stream = await stack.enter_async_context(await anyio.connect_tcp(*request.address))
                cluster, token = switched_cluster(), secrets.token_hex(32)
                tls = cluster.client() if cluster and cluster.needs_tls(_socket_of(stream), request.address) else None
                to_flurmd = await _start_tls(stream, tls, encode_greeting(token, is_reused=False))
                await to_flurmd.send(request.data)
                reader = BufferedByteReceiveStream(to_flurmd)  # Nothing follows the reply until PROCEED.
                length = int.from_bytes(await reader.receive_exactly(4), "big")
                data = await reader.receive_exactly(min(length, tunnels.MAX_GREETING_BYTES))
                code: int | None = getattr(rpc.decode_response(data, request.address).body, "return_code", None)
                if code == 0:  # With TLS, `flurm.node.tunnels.tls_relay` has taken over.
                    to_server = await _start_tls(stream, tls, token.encode())
                    stack.pop_all()
                    return to_server
        except (*_STREAM_ERRORS, rpc.UnreachableError, ProtocolError):
            raise on_behalf.unreachable_node(request.node) from None
    if code is not None and code in (tunnels.NO_SERVER, tunnels.STARTING, Errno.ESLURMD_TOO_MANY_RPCS):
        return code
    raise HttpError(501, f"node {request.node} refused the tunnel (error {code}); its flurmd may need an upgrade")


async def _start_tls(stream: ByteStream, tls: DaemonClient | None, opening: bytes) -> ByteStream:
    """Start a TLS session with a node and send `opening`. Without `tls`, return the stream as it is."""
    if tls is None:
        return stream
    secured = await TlsStream(stream, tls.start_session(is_controller=False)).handshake()
    await secured.send(opening)
    return secured


def _socket_of(stream: ByteStream) -> socket.socket:
    return stream.extra(SocketAttribute.raw_socket)  # noqa: S610  # This is not Django.


def _set_reset_on_close(stream: ByteStream, resets: bool) -> None:
    """Choose whether closing tells the node that the client is gone, and not merely that it has finished sending."""
    linger = struct.pack("ii", resets, 0)
    _socket_of(stream).setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)


async def _await_greeting(stream: ByteStream, if_closed: HttpError) -> Tunnel:
    """Let the tunnel server start the service. Raises HttpError."""
    reader = BufferedByteReceiveStream(stream)
    try:
        enable_keepalive(_socket_of(stream))
        _set_reset_on_close(stream, True)
        with anyio.fail_after(tunnels.START_TIMEOUT_S + NODE_TIMEOUT_S):
            await stream.send(tunnels.PROCEED)
            line = await reader.receive_until(b"\n", tunnels.MAX_GREETING_BYTES)
        greeting = msgspec.json.decode(line, type=tunnels.Greeting)
    except (*_STREAM_ERRORS, msgspec.DecodeError, UnicodeError, RecursionError):
        raise if_closed from None
    if "error" in greeting:
        raise HttpError(424, greeting["error"])
    return Tunnel(stream, reader, line)
