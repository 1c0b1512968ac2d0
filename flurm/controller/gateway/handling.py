"""Functions for the gateway's handlers to read a request, to reach the controller and to respond."""

import contextlib
from collections.abc import Callable
from typing import Any

import anyio
import anyio.to_thread
import msgspec
from starlette.requests import HTTPConnection, Request
from starlette.responses import Response

from flurm.config.records import Config
from flurm.controller.gateway import callers
from flurm.controller.gateway.messages import KEEPER, Caller, HttpError, Result, Run
from flurm.net.gateway_client import GatewayClient, GatewayError, gateway_endpoints, trust_only
from flurm.otp import OtpError

__all__ = [
    "BEGIN_WAITING",
    "Caller",
    "HttpError",
    "begin_waiting",
    "config_of",
    "in_controller",
    "in_thread",
    "json_response",
    "peer_gateway",
    "read_body",
    "read_json",
]

MAX_JSON_BYTES = 64 << 10
SILENCE_TIMEOUT_S = 30.0
"""How long a client may pause while it sends a body."""
CALL_TIMEOUT_S = 120.0
BEGIN_WAITING = "flurm.begin_waiting"
"""The key in a request's scope under which the application provides `begin_waiting`."""


def config_of(request: HTTPConnection) -> Config:
    """Return the controller's configuration, which may be a second old."""
    config: Config = request.app.state.config
    return config


async def begin_waiting(request: HTTPConnection) -> None:
    """Count a request among its caller's waiting ones, so that it delays none of the others. Raises HttpError."""
    await request.scope[BEGIN_WAITING]()


async def in_thread[T](function: Callable[..., T], *args: Any) -> T:
    """Run a blocking function. It waits for no other caller's thread, because each caller's requests are limited."""
    return await anyio.to_thread.run_sync(function, *args, limiter=anyio.CapacityLimiter(1))


async def in_controller[T](request: HTTPConnection, function: Callable[..., T], *args: Any) -> T:
    """Return `function(system, *args)` from a thread of the controller. Raises HttpError, as the function may.

    The function must be defined at module level. Its arguments and result are pickled.
    """
    return await in_thread(_call_controller, request.app.state.system, function, *args)


def _call_controller[T](system: Any, function: Callable[..., T], *args: Any) -> T:
    try:
        result: Result = system.call(KEEPER, Run(function, args), CALL_TIMEOUT_S)
    except OtpError as error:
        raise HttpError(503, f"the controller did not answer its gateway: {error}") from error
    if result.error is not None:
        raise result.error
    value: T = result.value
    return value


async def peer_gateway(request: HTTPConnection) -> GatewayClient:
    """Return a blocking client for the gateways of all controllers, which acts as this controller."""
    config, system = config_of(request), request.app.state.system

    def authorize(method: str, target: str) -> str:
        try:
            return _call_controller(system, callers.authorize_controller, method, target)
        except HttpError as error:
            raise GatewayError(error.status, str(error)) from error

    context = trust_only(await in_controller(request, callers.read_authority)) if config.gateway_port else None
    return GatewayClient(gateway_endpoints(config), context, authorize)


async def read_body(request: Request, max_bytes: int) -> bytes:
    """Return the request's body. Raises HttpError if it is too large or the client falls silent."""
    body = bytearray()
    async with contextlib.aclosing(request.stream()) as chunks:
        while True:
            try:
                with anyio.fail_after(SILENCE_TIMEOUT_S):
                    chunk = await anext(chunks, None)
            except TimeoutError:
                raise HttpError(408, "the request's body did not arrive in time") from None
            if chunk is None:
                return bytes(body)
            if len(body) + len(chunk) > max_bytes:
                raise HttpError(413, f"the request is larger than {max_bytes} bytes")
            body += chunk


async def read_json[T](request: Request, kind: type[T], max_bytes: int = MAX_JSON_BYTES) -> T:
    """Return the request's JSON body as a `kind`. Raises HttpError."""
    try:
        return msgspec.json.decode(await read_body(request, max_bytes), type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise HttpError(400, f"the request is malformed: {str(error)[:200]}") from None


def json_response(value: object, status: int = 200) -> Response:
    """Return a response with `value` as JSON."""
    return Response(msgspec.json.encode(value), status, media_type="application/json")
