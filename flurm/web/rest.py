"""The HTTP layer of the slurmrestd-compatible API: authentication, parsing, status codes and streaming.

The operations are in `flurm.rest`, which is imported on the first request. Cookies are ignored, so a browser never
sends a credential automatically.

A request holds one of its user's slots until the response is sent, but holds a thread only while computing or making an
RPC. A stalled client is disconnected after `CLIENT_TIMEOUT_S`. Each API area has its own threads, separate from the web
UI and metrics, so a hung accounting database blocks nothing else. Work that waits for the name service, a job_submit
script or the disk does not use the few threads that build listings.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, unquote_plus

import anyio
import anyio.to_thread
import msgspec
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from flurm.controller.environment import ControllerSystem
from flurm.web.auth import HttpUser, PersistentRpcError
from protocol.auth import CredentialError
from protocol.errno import Errno, errno_text

if TYPE_CHECKING:
    from flurm.rest.calls import ApiCall

__all__ = ["routes"]

CLIENT_TIMEOUT_S = 30.0
MAX_BODY_BYTES = 8 << 20
CHUNK_BYTES = 1 << 20
THREADS, BLOCKING_THREADS = 8, 64
JSON, YAML = "application/json", "application/yaml"
_FORM, _FIRST_FIELD = "application/x-www-form-urlencoded", re.compile(rb"[\w%+]+=")
_MAX_FIELDS = 10_000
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


def routes(system: ControllerSystem) -> list[Route]:
    """Return the slurmrestd-compatible API's routes, served over TCP and on a Unix socket."""
    methods = ["GET", "POST", "DELETE"]
    areas = {area: RestApp(system, is_rate_limited=area == "slurm") for area in ("slurm", "slurmdb", "util")}
    roots = "/", "//"  # Clients may join a base URL that ends with a slash to a path that starts with one.
    return [
        *(Route(f"{root}{area}/{{rest:path}}", areas[area], methods=methods) for root in roots for area in areas),
        *(Route(path, _serve_openapi) for path in _OPENAPI_PATHS),
    ]


def _serve_openapi(request: Request) -> Response:
    """Respond with the REST API's OpenAPI document as JSON."""
    from flurm.rest.openapi import openapi_document

    return Response(openapi_document(), media_type=JSON)


def _parse_query(request: Request) -> dict[str, Any]:
    """Parse the query string. A repeated key gives a list, and a key without `=` gives True."""
    bare = {
        unquote_plus(field) for field in request.scope["query_string"].decode("latin-1").split("&") if "=" not in field
    }
    values = {key: request.query_params.getlist(key) for key in request.query_params}
    return {key: items if len(items) > 1 else items[0] or key in bare or "" for key, items in values.items()}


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

    def __init__(self, system: ControllerSystem, *, is_rate_limited: bool = False) -> None:
        """Set up separate thread limits for the REST API's authentication, updates and other work.

        With `is_rate_limited`, requests count against the user's RPC rate limit.
        """
        self._system = system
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
                exchange = _RestExchange(user, request, await _read_body(request))
                try:
                    await self._respond(exchange, receive, send)
                finally:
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

    async def _respond(self, exchange: _RestExchange, receive: Receive, send: Send) -> None:
        """Execute the request in a worker thread and stream the response in chunks."""
        threads = self._update_threads if exchange.is_small_change else self._threads
        chunk = await anyio.to_thread.run_sync(exchange.execute, limiter=threads)
        headers = [(b"content-type", exchange.media_type.encode())]
        if exchange.is_finished:
            headers.append((b"content-length", str(len(chunk)).encode()))
        await send({"type": "http.response.start", "status": exchange.status, "headers": headers})
        async with anyio.create_task_group() as group:
            group.start_soon(_cancel_on_disconnect, receive, group.cancel_scope)
            while await _send_chunk(send, chunk, more=not exchange.is_finished) and not exchange.is_finished:
                chunk = await anyio.to_thread.run_sync(exchange.next_chunk, limiter=self._threads)
            group.cancel_scope.cancel()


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


class _RestExchange:
    """The blocking work of one REST request: executing it and encoding the response."""

    def __init__(self, user: HttpUser, request: Request, body: bytes) -> None:
        """Hold a REST request for later execution, and choose JSON or YAML from its Accept header."""
        self._user, self._request, self._body = user, request, body
        self._call: ApiCall | None = None
        self._chunks: Iterator[bytes] = iter(())
        accepted = request.headers.get("Accept", "")
        self.media_type = YAML if "yaml" in accepted and "json" not in accepted else JSON
        self.status = 200
        self.is_finished = False
        self.is_small_change = request.method != "GET" and len(body) <= CHUNK_BYTES
        """Whether the request mostly waits and needs little memory."""

    def execute(self) -> bytes:
        """Execute the request and return the first chunk of its response. Raises `PersistentRpcError`."""
        from flurm.net.rpc import UnreachableError
        from flurm.rest import operations, responses
        from flurm.rest.calls import ApiCall
        from flurm.rest.request_context import ApiError

        user, request = self._user, self._request
        try:
            area, version, operation, name = operations.resolve_route(request.method, request.scope["path"])
        except ApiError as failure:
            raise PersistentRpcError(failure.diagnostic.number, str(failure)) from None
        call = self._call = ApiCall(version, user.system.env.config, partial(user.ask, lazily=True), user.signer)
        call.name = name
        result = operations.execute(operation, call, _parse_query(request), self._decode_body())
        if call.context.errors:
            self.status = _http_status(call.context.errors[0].number, request.method)
        if self.status != 304:
            meta = responses.ResponseMeta(call, area, "{}:{}".format(*user.peer), user.uid, user.gid)
            write = responses.stream_yaml if self.media_type == YAML else responses.stream_json
            self._chunks = write(responses.response_entries(operation.response, result, meta))
        try:
            return self.next_chunk()
        except UnreachableError as error:
            raise PersistentRpcError(
                Errno.ESLURM_DB_CONNECTION, f"accounting storage is not responding: {error}"
            ) from error

    def _decode_body(self) -> Any:
        """Decode the body as YAML or a form if Content-Type says so, or else as JSON. Return None if empty."""
        from flurm.rest import yaml_bodies

        content_type = self._request.headers.get("Content-Type", "")
        decode: Callable[[str], Any]
        if "yaml" in content_type:
            format_name, decode = "YAML", yaml_bodies.parse_yaml_body
        # Also check the content, because curl labels every body as a form by default.
        elif content_type.startswith(_FORM) and _FIRST_FIELD.match(self._body):
            format_name, decode = "form", _parse_form
        else:
            format_name, decode = "JSON", msgspec.json.decode
        try:
            return decode(_decode_text(self._body)) if self._body.strip() else None
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise PersistentRpcError(
                Errno.ESLURM_REST_FAIL_PARSING, f"cannot parse the request body as {format_name}: {error}"
            ) from error

    def next_chunk(self) -> bytes:
        """Return about `CHUNK_BYTES` of the response, and set `is_finished` at its end."""
        chunk = bytearray()
        for fragment in self._chunks:
            chunk += fragment
            if len(chunk) >= CHUNK_BYTES:
                return bytes(chunk)
        self.is_finished = True
        return bytes(chunk)

    def close(self) -> None:
        """Release the response data and the accounting connection."""
        self._chunks = iter(())
        if self._call is not None:
            self._call.close()


def _parse_form(form: str) -> dict[str, Any]:
    """Parse a URL-encoded form. A repeated key gives a list. Raises ValueError."""
    fields = parse_qs(form.rstrip("\r\n"), keep_blank_values=True, errors="strict", max_num_fields=_MAX_FIELDS)
    return {key: values if len(values) > 1 else values[0] for key, values in fields.items()}


def _decode_text(body: bytes) -> str:
    """Decode UTF-8 or UTF-16 text, removing the byte order mark that Windows editors add."""
    return body.decode("utf-16" if body[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
