"""The gateway's ASGI application, which authenticates each request and limits each user before a handler runs."""

import contextlib
import time
from collections.abc import AsyncIterator
from typing import Any
from weakref import WeakValueDictionary

import anyio
import structlog
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, HTTPConnection, Request
from starlette.responses import Response
from starlette.routing import Route, WebSocketRoute
from starlette.types import Receive, Scope, Send
from starlette.websockets import WebSocket

from flurm.bridge.personal_credentials import REMOTE_ACCESS_OFF
from flurm.config.records import Config
from flurm.controller.gateway import callers
from flurm.controller.gateway.handling import BEGIN_WAITING, config_of, in_controller, json_response
from flurm.controller.gateway.messages import Caller, HttpError
from flurm.controller.gateway.routes import ROUTES, WEBSOCKET, Access, GatewayRoute
from flurm.net.server.http_callers import ACCOUNT, caller_of
from flurm.otp.specs import resolve_start
from protocol.gateway import CLUSTER_SCHEME, PERSONAL_SCHEME, Failure
from protocol.personal_credentials import digest_of

USER_LIMITS, DAEMON_LIMITS, VISITOR_LIMITS = (8, 64), (64, 1024), (2, 8)
"""How many requests of one caller may run, and how many more may wait. A visitor is anonymous."""
WAIT_LIMITS = 32, 64
"""The limits on requests that wait for a change. Controllers and nodes let fewer wait, and refuse the others."""
MAX_VERIFICATIONS = 8
"""How many credentials the controller verifies at a time."""
VERIFICATION_LIMITS, REFUSAL_DELAY_S = (2, 256), 0.02
"""One address's share of that. The delay keeps a stream of wrong credentials from occupying the controller."""
MAX_HEADER_LENGTH = 16 << 10
REVERIFICATION_INTERVAL_S, MAX_UNVERIFIED_S = 10.0, 120.0

log = structlog.get_logger(__name__)


class Turns:
    """The running and waiting requests of each caller."""

    def __init__(self) -> None:
        self._semaphores: WeakValueDictionary[object, anyio.Semaphore] = WeakValueDictionary()
        self.used_s = time.monotonic()
        """The monotonic time at which a request last began or ended."""

    @contextlib.asynccontextmanager
    async def take(self, caller: object, limits: tuple[int, int]) -> AsyncIterator[None]:
        """Wait until one more request of `caller` may run. Raises HttpError if too many are waiting."""
        running, waiting = limits
        semaphore = self._semaphores.setdefault(caller, anyio.Semaphore(running))
        if semaphore.statistics().tasks_waiting >= waiting:
            raise HttpError(429, f"you have {running + waiting} requests in progress; try again shortly")
        try:
            async with semaphore:
                yield
        finally:
            self.used_s = time.monotonic()


def create_app(system: Any, config: Config) -> Starlette:
    """Return the application. Its owner replaces `app.state.config` when the configuration changes."""
    routes = [
        WebSocketRoute(route.path, _WebSocketEndpoint(route))
        if route.method == WEBSOCKET
        else Route(route.path, _Endpoint(route), methods=[route.method])
        for route in ROUTES
    ]
    app = Starlette(routes=routes, exception_handlers={404: _unknown_route, 405: _unknown_route})
    app.router.redirect_slashes = False
    app.state.system, app.state.config, app.state.turns = system, config, Turns()
    app.state.requires_tls, app.state.verifications = bool(config.gateway_port), anyio.Semaphore(MAX_VERIFICATIONS)
    return app


async def _unknown_route(request: Request, error: Exception) -> Response:
    return json_response(Failure("this gateway has no such route; the cluster may run another release of FLURM"), 404)


class _Endpoint:
    """The ASGI application of one route. The caller's turn lasts until the response has been sent."""

    def __init__(self, route: GatewayRoute) -> None:
        self._access, self._handler = route.access, resolve_start(route.handler)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        async with contextlib.AsyncExitStack() as turn:
            try:
                response = await self._handler(request, *await self._admit(request, turn))
            except HttpError as error:
                response = json_response(Failure(str(error)), error.status)
            except ClientDisconnect:
                return
            except Exception:
                log.exception("gateway request failed", path=scope["path"][:200])
                response = json_response(Failure("the gateway failed; the controller's log has the reason"), 500)
            await response(scope, receive, send)

    async def _admit(self, request: HTTPConnection, turn: contextlib.AsyncExitStack) -> tuple[Caller, ...]:
        """Wait for the caller's turn, and return the handler's further arguments. Raises HttpError."""
        state = request.app.state
        if state.requires_tls and request.scope["scheme"] not in ("https", "wss"):
            raise HttpError(400, "this port requires HTTPS")
        if self._access is Access.ANYONE:
            _require_remote_access(request)
            await turn.enter_async_context(state.turns.take(caller_of(request.scope)[:2], VISITOR_LIMITS))
            return ()
        caller = await _authenticate(request)
        request.scope["state"][ACCOUNT].uid = caller.uid
        if self._access is Access.DAEMON and not caller.is_daemon:
            raise HttpError(403, "only the cluster's daemons may make this request")
        limits = DAEMON_LIMITS if caller.is_daemon else USER_LIMITS
        await turn.enter_async_context(state.turns.take((caller.uid, caller.is_daemon), limits))

        async def begin_waiting() -> None:
            await turn.aclose()
            await turn.enter_async_context(state.turns.take((caller.uid, "waiting"), WAIT_LIMITS))

        request.scope[BEGIN_WAITING] = begin_waiting
        return (caller,)


class _WebSocketEndpoint(_Endpoint):
    """The ASGI application of a WebSocket route. The caller's turn lasts only until the handshake."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        websocket = WebSocket(scope, receive, send)
        async with contextlib.AsyncExitStack() as stack:
            try:
                async with contextlib.AsyncExitStack() as turn:
                    (caller,) = await self._admit(websocket, turn)
                    tunnel = await stack.enter_async_context(self._handler(websocket, caller))
            except HttpError as error:
                with contextlib.suppress(OSError):
                    await websocket.send_denial_response(json_response(Failure(str(error)), error.status))
                return
            async with anyio.create_task_group() as group:
                if caller.is_remote:
                    group.start_soon(_cancel_when_revoked, websocket, group.cancel_scope)
                await tunnel.relay(websocket)
                group.cancel_scope.cancel()


async def _cancel_when_revoked(websocket: WebSocket, scope: anyio.CancelScope) -> None:
    """Verify a personal credential repeatedly. An election is tolerated, but not a controller that stays cut off."""
    verified_s = time.monotonic()
    while time.monotonic() < verified_s + MAX_UNVERIFIED_S:
        await anyio.sleep(REVERIFICATION_INTERVAL_S)
        try:
            await _authenticate(websocket)
            verified_s = time.monotonic()
        except HttpError as error:
            if error.status in (401, 403):
                break
    scope.cancel()


def _require_remote_access(request: HTTPConnection) -> None:
    if not config_of(request).remote_access:
        raise HttpError(403, REMOTE_ACCESS_OFF)


async def _authenticate(request: HTTPConnection) -> Caller:
    """Return the sender of a request. Raises HttpError."""
    scheme, _, proof = request.headers.get("authorization", "")[:MAX_HEADER_LENGTH].partition(" ")
    if scheme not in (CLUSTER_SCHEME, PERSONAL_SCHEME):
        raise HttpError(401, "the request has no credential")
    query, state = request.scope["query_string"], request.app.state
    target = (request.scope["raw_path"] + (b"?" + query if query else b"")).decode("latin-1")
    peer = request.client.host if request.client else "127.0.0.1"
    async with state.turns.take(peer, VERIFICATION_LIMITS):
        try:
            async with state.verifications:
                if scheme == PERSONAL_SCHEME:
                    return await in_controller(request, callers.verify_personal_credential, digest_of(proof))
                return await in_controller(
                    request, callers.verify_cluster_credential, proof, request.scope.get("method", "GET"), target, peer
                )
        except HttpError:
            with anyio.CancelScope(shield=True):  # Hanging up must not shorten the delay.
                await anyio.sleep(REFUSAL_DELAY_S)
            raise
