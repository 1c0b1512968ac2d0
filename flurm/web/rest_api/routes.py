"""The HTTP layer of the slurmrestd-compatible API: authentication, parsing, status codes and streaming.

The operations are in `flurm.rest`, which is imported on the first request. Cookies are ignored, so a browser never
sends a credential automatically.

A request holds one of its user's slots until the response is sent, but holds a thread only while computing or making an
RPC. A stalled client is disconnected after `CLIENT_TIMEOUT_S`. Each API area has its own threads, separate from the web
UI and metrics, so a hung accounting database blocks nothing else. Work that waits for the name service, a job_submit
script or the disk does not use the few threads that build listings. Large listings are converted and sent by a
separate process (`flurm.web.rest_api.worker`).
"""

import asyncio
import contextlib
import errno
import re
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import anyio
import anyio.to_thread
import structlog
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from flurm.config import Config
from flurm.controller.environment import ControllerSystem
from flurm.net.rpc import UnreachableError
from flurm.net.server.http_servers import TRANSPORT
from flurm.slurm import name_service
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.rest_api.exchange import JSON, RestExchange
from flurm.web.rest_api.packed import Rpc
from flurm.web.rest_api.worker import messages
from flurm.web.rest_api.worker_client import WorkerChannel, WorkerError, WorkerManager
from protocol.auth import CredentialError
from protocol.errno import Errno, errno_text

if TYPE_CHECKING:
    from flurm.web.rest_api.execution import ApiResponse


CLIENT_TIMEOUT_S = 30.0
MAX_BODY_BYTES = 8 << 20
CHUNK_BYTES = 1 << 20
THREADS, BLOCKING_THREADS = 8, 64
_OPENAPI_PATHS = ("/openapi/v3", "/openapi", "/openapi.json")
_ERRORS_BY_STATUS = {
    304: (Errno.SLURM_NO_CHANGE_IN_DATA,),
    400: (Errno.ESLURM_REST_FAIL_PARSING,),
    401: (Errno.ESLURM_REST_AUTH_FAIL,),
    403: (errno.EPERM,),
    404: (Errno.ESLURM_REST_UNKNOWN_URL, Errno.ESLURM_INVALID_JOB_ID),
    405: (Errno.ESLURM_REST_UNKNOWN_URL_METHOD,),
    408: (errno.ETIMEDOUT,),
    413: (Errno.ESLURM_DATA_TOO_LARGE, Errno.SLURM_PROTOCOL_INSANE_MSG_LENGTH),
    500: (Errno.SLURM_ERROR, Errno.SLURM_UNEXPECTED_MSG_ERROR, Errno.ESLURM_WRITING_TO_FILE, errno.ENOSPC),
    501: (Errno.ESLURM_NOT_SUPPORTED,),
    502: (Errno.ESLURM_DB_CONNECTION, Errno.SLURM_COMMUNICATIONS_SEND_ERROR, Errno.SLURM_COMMUNICATIONS_RECEIVE_ERROR),
    503: (
        errno.EAGAIN,
        Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF,
        Errno.ESLURM_IN_STANDBY_MODE,
        Errno.ESLURM_IN_STANDBY_USE_BACKUP,
    ),
    504: (Errno.SLURM_PROTOCOL_SOCKET_IMPL_TIMEOUT,),
}
"""The HTTP status for a response's first error code. Any other code gives 422."""
_NOT_FOUND_ERRORS = (
    Errno.ESLURM_INVALID_NODE_NAME,
    Errno.ESLURM_INVALID_PARTITION_NAME,
    Errno.ESLURM_RESERVATION_INVALID,
)
"""Errors that give 404 for a GET request."""
_FLUSH_POLL_S = 0.05
_JOB_LISTING_PATH = re.compile(r"/+slurm/+[^/]+/+jobs/*")

log = structlog.get_logger(__name__)


def routes(system: ControllerSystem) -> list[Route]:
    """Return the slurmrestd-compatible API's routes, served over TCP and on a Unix socket."""
    methods = ["GET", "POST", "DELETE"]
    workers = WorkerManager(system.env)
    areas = {area: RestApp(system, workers, is_rate_limited=area == "slurm") for area in ("slurm", "slurmdb", "util")}
    roots = "/", "//"  # Clients may join a base URL that ends with a slash to a path that starts with one.
    return [
        *(Route(f"{root}{area}/{{rest:path}}", areas[area], methods=methods) for root in roots for area in areas),
        *(Route(path, _serve_openapi) for path in _OPENAPI_PATHS),
    ]


def _serve_openapi(request: Request) -> Response:
    """Respond with the REST API's OpenAPI document as JSON."""
    from flurm.rest.openapi import openapi_document

    return Response(openapi_document(), media_type=JSON)


def _http_status(error_code: int, method: str) -> int:
    """Map a Slurm error code to an HTTP status, by default 422.

    An unknown node, partition or reservation gives 404 if `method` is GET.
    """
    if method == "GET" and error_code in _NOT_FOUND_ERRORS:
        return 404
    return next((status for status, codes in _ERRORS_BY_STATUS.items() if error_code in codes), 422)


def _error_response(refusal: PersistentRpcError) -> Response:
    """Return slurmrestd's error response for a request rejected outside an operation."""
    message, status = str(refusal), _http_status(refusal.code, "")
    error = {"description": message, "error_number": refusal.code, "error": errno_text(refusal.code, message)}
    headers = {"WWW-Authenticate": "Bearer"} if status == 401 else {}
    return JSONResponse({"errors": [error | {"source": ""}], "warnings": []}, status, headers)


class RestApp:
    """The ASGI application for one area of the REST API: /slurm, /slurmdb or /util."""

    def __init__(self, system: ControllerSystem, workers: WorkerManager, *, is_rate_limited: bool = False) -> None:
        """Set up separate thread limits for the REST API's authentication, updates and other work.

        With `is_rate_limited`, requests count against the user's RPC rate limit.
        """
        self._system, self._workers = system, workers
        self._is_rate_limited = is_rate_limited
        self._threads = anyio.CapacityLimiter(THREADS)
        self._auth_threads = anyio.CapacityLimiter(BLOCKING_THREADS)
        self._update_threads = anyio.CapacityLimiter(BLOCKING_THREADS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Authenticate, execute and answer one REST request, within the user's concurrency limit."""
        request = Request(scope, receive)
        try:
            user = await anyio.to_thread.run_sync(self._authenticate, request, limiter=self._auth_threads)
            async with user.request_slot():
                if self._is_rate_limited:
                    await user.throttle(f"REST {request.method}")
                exchange = RestExchange(user, request, body := await _read_body(request))
                # A small change mostly waits and needs little memory.
                is_small_change = request.method != "GET" and len(body) <= CHUNK_BYTES
                responder = _Responder(exchange, request, send, self._threads)
                try:
                    if request.method == "GET" and _JOB_LISTING_PATH.fullmatch(scope["path"]):
                        await self._workers.acquire_export_slot(responder.export_slot)
                    await self._respond(responder, self._update_threads if is_small_change else self._threads)
                finally:
                    responder.export_slot.close()
                    exchange.close()
        except PersistentRpcError as refusal:
            await _error_response(refusal)(scope, receive, send)
        except ClientDisconnect:
            return

    def _authenticate(self, request: Request) -> HttpUser:
        """Return the request's user, rejecting cross-origin requests and invalid credentials."""
        origin = request.headers.get("Origin")
        if origin is not None and origin.partition("://")[2] != request.headers.get("Host"):
            raise PersistentRpcError(errno.EPERM, "cross-origin requests are not allowed")
        try:
            return HttpUser.authenticate(self._system, request)
        except CredentialError as error:
            raise PersistentRpcError(Errno.ESLURM_REST_AUTH_FAIL, str(error)) from error

    async def _respond(self, responder: _Responder, threads: anyio.CapacityLimiter) -> None:
        """Answer a request in this process, or through the REST worker if it turns out to be a large listing."""
        if await responder.respond_in_process(threads, may_hand_over=TRANSPORT in responder.connection_state):
            return
        with self._workers.admit(responder.reply_bytes):
            if self._workers.is_backing_off or not await self._try_worker(responder):
                await responder.respond_in_process(threads, may_hand_over=False)

    async def _try_worker(self, responder: _Responder) -> bool:
        """Answer a request through the REST worker. Return False if none can be started."""
        for _ in range(2):  # The first worker may have been dying when it got the request.
            try:
                await responder.respond_through_worker(self._workers, self._system.env.config)
            except WorkerError as error:
                log.error("REST worker process failed", reason=str(error))
                if responder.has_worker_answered:
                    raise PersistentRpcError(Errno.SLURM_ERROR, f"the REST worker process {error}; try again") from None
            else:
                return True
        log.warning("REST worker process is unavailable; converting large listings in the controller")
        self._workers.back_off()
        return False


class _Responder:
    """The sender of one HTTP response. The server closes a connection whose response is left incomplete."""

    def __init__(self, exchange: RestExchange, request: Request, send: Send, threads: anyio.CapacityLimiter) -> None:
        """Prepare to answer `request`. `threads` do the blocking work that follows its execution."""
        self._exchange, self._request, self._send, self._threads = exchange, request, send, threads
        self.connection_state = request.scope.get("state", {})
        self.has_worker_answered = False
        self.export_slot = contextlib.ExitStack()
        """Held by a job listing until its conversion begins, so never while waiting for the client."""

    @property
    def reply_bytes(self) -> int:
        """The size of the RPC replies that await conversion."""
        return self._exchange.reply_bytes

    async def respond_in_process(self, threads: anyio.CapacityLimiter, *, may_hand_over: bool) -> bool:
        """Execute the request in one of `threads` and send the response. Return False if the REST worker should."""

        def execute() -> tuple[ApiResponse | None, bytes]:
            """Return the response and its first chunk."""
            response = self._exchange.execute(may_hand_over=may_hand_over)
            return response, response.next_chunk(CHUNK_BYTES) if response else b""

        response, chunk = await self._exchange.user.run_within_budget(execute, threads)
        if response is None:
            return False
        self.export_slot.close()
        await self._send_header(response.error, len(chunk) if response.is_finished else None)
        await self._until_disconnect(partial(self._stream, response, chunk))
        return True

    async def respond_through_worker(self, workers: WorkerManager, config: Config) -> None:
        """Have the REST worker execute the request and send the body. Raises WorkerError until the header is sent."""
        settings = config.cluster_name, config.accounting_storage_type
        is_encrypted = self._request.scope["scheme"] == "https"
        is_chunked = self._request.scope["http_version"] >= "1.1" and not is_encrypted
        names = directory.names_only() if (directory := name_service.current_directory()) else None
        task = messages.Task(self._exchange.api_request, *settings, is_chunked, CHUNK_BYTES, CLIENT_TIMEOUT_S, names)
        with workers.open_channel() as channel:
            await channel.send(task)
            started, body = await self._serve_worker(channel)
            await self._send_header(started.error, len(body) if started.is_complete else None)
            if started.is_complete:
                await _send_chunk(self._send, body, more=False)
            else:
                await self._until_disconnect(partial(self._relay if is_encrypted else self._lend_socket, channel))

    async def _send_header(self, error: int | None, length: int | None) -> None:
        """Send the status for a response's first error, and the headers for a body of known or unknown length."""
        headers = [(b"content-type", self._exchange.media_type.encode())]
        if length is not None:
            headers.append((b"content-length", str(length).encode()))
        status = 200 if error is None else _http_status(error, self._request.method)
        await self._send({"type": "http.response.start", "status": status, "headers": headers})

    async def _until_disconnect(self, send_body: Callable[[], Awaitable[None]]) -> None:
        """Send the body unless the client disconnects. Errors are logged, because the status has been sent."""
        async with anyio.create_task_group() as group:
            group.start_soon(_cancel_on_disconnect, self._request.receive, group.cancel_scope)
            try:
                await send_body()
            except WorkerError as error:
                log.error("REST worker process failed; the response is incomplete", reason=str(error))
            except PersistentRpcError as error:
                log.error("REST response is incomplete", reason=str(error))
            group.cancel_scope.cancel()

    async def _stream(self, response: ApiResponse, chunk: bytes) -> None:
        """Send `chunk` and the rest of the response."""
        while await _send_chunk(self._send, chunk, more=not response.is_finished) and not response.is_finished:
            chunk = await anyio.to_thread.run_sync(response.next_chunk, CHUNK_BYTES, limiter=self._threads)

    async def _lend_socket(self, channel: WorkerChannel) -> None:
        """Let the REST worker write the body to the client's socket, and then end the response."""
        transport: asyncio.Transport = self.connection_state[TRANSPORT]
        # The header may be queued behind an earlier response, and a transport has no event for an empty buffer.
        with anyio.move_on_after(CLIENT_TIMEOUT_S):
            while transport.get_write_buffer_size():
                await anyio.sleep(_FLUSH_POLL_S)
        if transport.is_closing() or transport.get_write_buffer_size():
            return
        await channel.send_socket(transport.get_extra_info("socket").fileno())
        finished, _ = await self._serve_worker(channel)
        if finished.is_complete:
            await _send_chunk(self._send, b"", more=False)

    async def _relay(self, channel: WorkerChannel) -> None:
        """Pass the REST worker's output on to an HTTPS client, whose TLS session exists only in this process."""

        async def copy_body() -> bool:
            """Return whether the client took everything."""
            while True:
                await anyio.wait_readable(reader)
                if not (chunk := reader.recv(CHUNK_BYTES)):
                    return True
                if not await _send_chunk(self._send, chunk, more=True):
                    return False

        reader, writer = socket.socketpair()
        copying = asyncio.create_task(copy_body())
        copying.add_done_callback(lambda _: reader.close())  # This also stops the worker if the client has stalled.
        try:
            with writer:
                writer.setblocking(False)
                await channel.send_socket(writer.fileno())
            finished, _ = await self._serve_worker(channel)
            if finished.is_complete and await copying:
                await _send_chunk(self._send, b"", more=False)
        finally:
            copying.cancel()

    async def _serve_worker(self, channel: WorkerChannel) -> tuple[Any, bytes]:
        """Answer the REST worker's RPCs, and return the Started or Finished that follows them, with its payload."""
        while True:
            message, payload = await channel.receive()
            self.has_worker_answered = True
            if isinstance(message, Rpc):
                await self._answer_rpc(channel, message)
                if not self.reply_bytes:
                    self.export_slot.close()
            elif not isinstance(message, messages.Progress):
                return message, payload

    async def _answer_rpc(self, channel: WorkerChannel, rpc: Rpc) -> None:
        """Make an RPC as the requesting user and pass the outcome to the REST worker."""
        try:
            reply = await anyio.to_thread.run_sync(self._exchange.fetch, rpc, limiter=self._threads)
        except PersistentRpcError as error:
            await channel.send(messages.RpcFailure(error.code, str(error)))
        except UnreachableError as error:
            await channel.send(messages.RpcFailure(None, str(error)))
        else:
            await channel.send(messages.Reply(reply.msg_type, reply.version), reply.body)


async def _read_body(request: Request) -> bytes:
    """Read the request body, enforcing the size limit and timeout."""
    body = bytearray()
    with anyio.move_on_after(CLIENT_TIMEOUT_S):
        async for chunk in request.stream():
            body += chunk
            if len(body) > MAX_BODY_BYTES:
                raise PersistentRpcError(
                    Errno.ESLURM_DATA_TOO_LARGE, f"the request body exceeds the limit of {MAX_BODY_BYTES >> 20} MiB"
                )
        return bytes(body)
    raise PersistentRpcError(
        errno.ETIMEDOUT, f"timed out after {CLIENT_TIMEOUT_S:g} s waiting for the complete request body"
    )


async def _send_chunk(send: Send, chunk: bytes, *, more: bool) -> bool:
    """Send one chunk of the response body. Return False on timeout."""
    with anyio.move_on_after(CLIENT_TIMEOUT_S):
        await send({"type": "http.response.body", "body": chunk, "more_body": more})
        return True
    return False


async def _cancel_on_disconnect(receive: Receive, scope: anyio.CancelScope) -> None:
    """Wait for the HTTP client to disconnect, then cancel `scope`."""
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()
