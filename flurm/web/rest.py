"""slurmrestd's paths over HTTP: who asks, what is read of the request, the status, and the answer in pieces.

What a path means is in `flurm.rest`, which is imported with the first request. No cookie counts here, so a browser
brings no credential by itself.

A request holds one of its user's turns from its body to the last byte of its answer, and a thread only while something
is computed or asked. A client that sends or reads nothing for PATIENCE_S is hung up on. The threads are not those of
the pages and metrics, and accounting has its own: a database that hangs holds up nothing else. Nor does what waits
for the directory, a job_submit script or the disk take the few threads that make listings.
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

from actors.environment import ControllerSystem
from flurm.web.asking import Asker, TurnedDown
from protocol.auth import CredentialError
from protocol.errno import Errno, errno_text

if TYPE_CHECKING:
    from flurm.rest.calls import Call

__all__ = ["routes"]

PATIENCE_S = 30.0
MOST_BODY = 8 << 20
PIECE = 1 << 20
THREADS, WAITING_THREADS = 8, 64
JSON, YAML = "application/json", "application/yaml"
_FORM, _FIRST_FIELD = "application/x-www-form-urlencoded", re.compile(rb"[\w%+]+=")
_MOST_FIELDS = 10_000
_DESCRIPTIONS = ("/openapi/v3", "/openapi", "/openapi.json")
_STATUS = {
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
"""By the number of an answer's first error; 422 for every other."""
_NOT_THERE = (Errno.ESLURM_INVALID_NODE_NAME, Errno.ESLURM_INVALID_PARTITION_NAME, Errno.ESLURM_RESERVATION_INVALID)
"""404 where that is what a GET asks for."""


def routes(system: ControllerSystem) -> list[Route]:
    """For TCP and the users' socket."""
    methods = ["GET", "POST", "DELETE"]
    areas = {area: Rest(system, is_rate_limited=area == "slurm") for area in ("slurm", "slurmdb", "util")}
    roots = "/", "//"  # an address that ends with a slash, joined to a path that begins with one
    return [
        *(Route(f"{root}{area}/{{rest:path}}", areas[area], methods=methods) for root in roots for area in areas),
        *(Route(path, _description) for path in _DESCRIPTIONS),
    ]


def _description(request: Request) -> Response:
    from flurm.rest.openapi import document

    return Response(document(), media_type=JSON)


def _query_of(request: Request) -> dict[str, Any]:
    """A key that stands more than once has a list; one without `=` is true: `?with_deleted` is a wish."""
    bare = {
        unquote_plus(word) for word in request.scope["query_string"].decode("latin-1").split("&") if "=" not in word
    }
    values = {key: request.query_params.getlist(key) for key in request.query_params}
    return {key: each if len(each) > 1 else each[0] or key in bare or "" for key, each in values.items()}


def _status_of(number: int, method: str) -> int:
    if method == "GET" and number in _NOT_THERE:
        return 404
    return next((status for status, numbers in _STATUS.items() if number in numbers), 422)


def _refusal(refusal: TurnedDown) -> Response:
    """Of a request that has not come as far as an operation."""
    said, status = str(refusal), _status_of(refusal.number, "")
    error = {"description": said, "error_number": refusal.number, "error": errno_text(refusal.number, said)}
    headers = {"WWW-Authenticate": "Bearer"} if status == 401 else {}
    return JSONResponse({"errors": [error | {"source": ""}], "warnings": []}, status, headers)


class Rest:
    """The application of one area."""

    def __init__(self, system: ControllerSystem, *, is_rate_limited: bool = False) -> None:
        self._system = system
        self._is_rate_limited = is_rate_limited
        self._threads = anyio.CapacityLimiter(THREADS)
        self._for_names = anyio.CapacityLimiter(WAITING_THREADS)
        self._for_changes = anyio.CapacityLimiter(WAITING_THREADS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        try:
            asker = await anyio.to_thread.run_sync(self._asker, request, limiter=self._for_names)
            async with asker.turn():
                if self._is_rate_limited:
                    await asker.throttle(f"REST {request.method}")
                exchange = _Exchange(asker, request, await _body_of(request))
                try:
                    await self._answer(exchange, receive, send)
                finally:
                    exchange.close()
        except TurnedDown as refusal:
            await _refusal(refusal)(scope, receive, send)
        except ClientDisconnect:
            return

    def _asker(self, request: Request) -> Asker:
        origin = request.headers.get("Origin")
        if origin is not None and origin.partition("://")[2] != request.headers.get("Host"):
            raise TurnedDown(errno.EPERM, "cross-origin requests are not allowed")
        try:
            return Asker.of(self._system, request)
        except CredentialError as error:
            raise TurnedDown(Errno.ESLURM_REST_AUTH_FAIL, str(error)) from error

    async def _answer(self, exchange: _Exchange, receive: Receive, send: Send) -> None:
        threads = self._for_changes if exchange.is_small_change else self._threads
        piece = await anyio.to_thread.run_sync(exchange.begin, limiter=threads)
        headers = [(b"content-type", exchange.media_type.encode())]
        if exchange.is_over:
            headers.append((b"content-length", str(len(piece)).encode()))
        await send({"type": "http.response.start", "status": exchange.status, "headers": headers})
        async with anyio.create_task_group() as group:
            group.start_soon(_end_with_the_client, receive, group.cancel_scope)
            while await _sent(send, piece, more=not exchange.is_over) and not exchange.is_over:
                piece = await anyio.to_thread.run_sync(exchange.next_piece, limiter=self._threads)
            group.cancel_scope.cancel()


async def _body_of(request: Request) -> bytes:
    body = bytearray()
    with anyio.move_on_after(PATIENCE_S):
        async for piece in request.stream():
            body += piece
            if len(body) > MOST_BODY:
                raise TurnedDown(
                    Errno.ESLURM_DATA_TOO_LARGE, f"the request body exceeds the limit of {MOST_BODY >> 20} MiB"
                )
        return bytes(body)
    raise TurnedDown(errno.ETIMEDOUT, f"timed out after {PATIENCE_S:g} s waiting for the complete request body")


async def _sent(send: Send, piece: bytes, *, more: bool) -> bool:
    with anyio.move_on_after(PATIENCE_S):
        await send({"type": "http.response.body", "body": piece, "more_body": more})
        return True
    return False


async def _end_with_the_client(receive: Receive, scope: anyio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


class _Exchange:
    """What worker threads do for one request."""

    def __init__(self, asker: Asker, request: Request, body: bytes) -> None:
        self._asker, self._request, self._body = asker, request, body
        self._call: Call | None = None
        self._pieces: Iterator[bytes] = iter(())
        accepted = request.headers.get("Accept", "")
        self.media_type = YAML if "yaml" in accepted and "json" not in accepted else JSON
        self.status = 200
        self.is_over = False
        self.is_small_change = request.method != "GET" and len(body) <= PIECE
        """Whether it mostly waits, and takes little memory meanwhile."""

    def begin(self) -> bytes:
        """Carry the request out, and give the first piece of its answer. Raises TurnedDown."""
        from flurm.net.rpc import Unreachable
        from flurm.rest import answers, operations
        from flurm.rest.calls import Call
        from flurm.rest.scene import Failure

        asker, request = self._asker, self._request
        try:
            area, version, operation, name = operations.find(request.method, request.scope["path"])
        except Failure as failure:
            raise TurnedDown(failure.remark.number, str(failure)) from None
        call = self._call = Call(version, asker.system.env.config, partial(asker.ask, lazily=True), asker.signer)
        call.name = name
        result = operations.carry_out(operation, call, _query_of(request), self._decoded())
        if call.scene.errors:
            self.status = _status_of(call.scene.errors[0].number, request.method)
        if self.status != 304:
            meta = answers.Meta(call, area, "{}:{}".format(*asker.peer), asker.uid, asker.gid)
            write = answers.as_yaml if self.media_type == YAML else answers.as_json
            self._pieces = write(answers.entries(operation.answer, result, meta))
        try:
            return self.next_piece()
        except Unreachable as error:
            raise TurnedDown(Errno.ESLURM_DB_CONNECTION, f"accounting storage is not responding: {error}") from error

    def _decoded(self) -> Any:
        """YAML or a form where it is called so, else JSON. A form must look like one too: curl calls any body that."""
        from flurm.rest import yaml_bodies

        called = self._request.headers.get("Content-Type", "")
        read: Callable[[str], Any]
        if "yaml" in called:
            what, read = "YAML", yaml_bodies.decoded
        elif called.startswith(_FORM) and _FIRST_FIELD.match(self._body):
            what, read = "form", _fields
        else:
            what, read = "JSON", msgspec.json.decode
        try:
            return read(_as_utf8(self._body)) if self._body.strip() else None
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise TurnedDown(
                Errno.ESLURM_REST_FAIL_PARSING, f"cannot parse the request body as {what}: {error}"
            ) from error

    def next_piece(self) -> bytes:
        """About PIECE bytes, or the rest."""
        piece = bytearray()
        for each in self._pieces:
            piece += each
            if len(piece) >= PIECE:
                return bytes(piece)
        self.is_over = True
        return bytes(piece)

    def close(self) -> None:
        """Let go of the records, and of the keeper of accounts."""
        self._pieces = iter(())
        if self._call is not None:
            self._call.close()


def _fields(form: str) -> dict[str, Any]:
    """A key that stands more than once has a list. Raises ValueError."""
    found = parse_qs(form.rstrip("\r\n"), keep_blank_values=True, errors="strict", max_num_fields=_MOST_FIELDS)
    return {key: each if len(each) > 1 else each[0] for key, each in found.items()}


def _as_utf8(body: bytes) -> str:
    """Editors of Windows put a mark before a file, or write UTF-16."""
    return body.decode("utf-16" if body[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
