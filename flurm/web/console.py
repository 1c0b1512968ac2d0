"""The console's HTTP routes, served only on the control socket.

`/control/eval` and `/control/complete` take a `ConsoleRequest` as JSON. `/control/trace/NAME` streams lines.
`/control/request/NAME` serves the requests of `protocol.admin_requests`.
"""

import json
from collections.abc import Callable
from typing import Any

import msgspec
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

from flurm.console import formatting
from flurm.console.calls import build_namespace
from flurm.console.evaluate import DEFAULT_TIMEOUT_S, Evaluator
from flurm.console.tracing import trace_process
from flurm.controller.environment import ControllerSystem
from flurm.otp import OtpError
from protocol import admin_requests

DEFAULT_MAX_EVENTS = 1_000_000


class ConsoleRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body of a console request.

    `source` is the input, and `session` optionally names a namespace that keeps its variables. With `json`, the
    response holds the value as data as well as text.
    """

    source: str
    session: str | None = None
    timeout_s: float = DEFAULT_TIMEOUT_S
    json: bool = False


def routes(system: ControllerSystem) -> list[Route]:
    """Return the admin console's HTTP routes for requests, evaluating, completing and tracing.

    Create the controller's expression evaluator if necessary.
    """
    evaluator = _evaluator_of(system)

    def evaluate(body: ConsoleRequest) -> dict[str, Any]:
        """Run admin console input and return its "error", "printed" output and result as "text".

        If `body.json` is set, "value" also holds the result as data.
        """
        result = evaluator.evaluate(body.source, body.session, body.timeout_s)
        response = {"error": result.error, "printed": result.printed, "text": formatting.format_value(result.value)}
        if body.json:
            response["value"] = formatting.to_jsonable(result.value)
        return response

    def complete(body: ConsoleRequest) -> list[str]:
        """Return the admin console's tab completions for the name at the end of `body.source`."""
        return evaluator.complete(body.source, body.session)

    async def serve(request: Request) -> Response:
        """Serve the administrative request named in the URL. Status 404 tells a command that it is too new."""
        return await run_in_threadpool(serve_request, system, request.path_params["name"], await request.body())

    def trace(request: Request) -> Response:
        """Stream the messages of the actor named in the URL as lines, up to the query's `most`."""
        try:
            max_events = int(request.query_params.get("most", DEFAULT_MAX_EVENTS))
            lines = trace_process(system, request.path_params["name"], max_events)
        except (LookupError, ValueError, OtpError) as error:
            return JSONResponse({"error": str(error)}, status_code=404)
        return StreamingResponse((f"{line}\n" for line in lines), media_type="text/plain")

    return [
        _json_route("/control/eval", evaluate),
        _json_route("/control/complete", complete),
        Route(admin_requests.PATH + "{name}", serve, methods=["POST"]),
        Route("/control/trace/{name}", trace),
    ]


def serve_request(system: ControllerSystem, name: str, body: bytes) -> Response:
    """Return the reply to an administrative request as "value", or its "error"."""
    if (kind := admin_requests.TABLE.get(name)) is None:
        return JSONResponse({"error": "unknown request"}, status_code=404)
    try:
        message = _decode_request(body, kind)
    except (ValueError, msgspec.ValidationError, RecursionError) as error:
        return JSONResponse({"error": f"bad request: {error}"}, status_code=400)
    result = _evaluator_of(system).serve(message)
    return _json_response({"error": result.error, "value": formatting.to_jsonable(result.value)})


def _evaluator_of(system: ControllerSystem) -> Evaluator:
    if system.env.console is None:
        system.env.console = Evaluator(lambda: build_namespace(system))
    evaluator: Evaluator = system.env.console
    return evaluator


def _decode_request(body: bytes, kind: type[admin_requests.AdminRequest[Any]]) -> admin_requests.AdminRequest[Any]:
    """Decode an administrative request. Raises ValueError or ValidationError."""
    if len(body) > admin_requests.MAX_REQUEST_BYTES:
        raise ValueError(f"it is longer than {admin_requests.MAX_REQUEST_BYTES} bytes")
    # Unlike msgspec's parser, Python's accepts the surrogates of a file name that is not UTF-8.
    message: admin_requests.AdminRequest[Any] = msgspec.convert(json.loads(body), kind)
    return message


def _json_response(value: Any) -> Response:
    # Python's json module preserves NaN and infinities, which strict JSON does not allow.
    return Response(json.dumps(value), media_type="application/json")


def _json_route(path: str, handler: Callable[[ConsoleRequest], Any]) -> Route:
    """Return a POST route that decodes a `ConsoleRequest` and runs `handler` in a worker thread."""

    async def endpoint(request: Request) -> Response:
        """Pass an admin console request to its handler and reply with JSON, or with 400 if malformed."""
        try:
            body = msgspec.json.decode(await request.body(), type=ConsoleRequest)
        except msgspec.MsgspecError as error:
            return JSONResponse({"error": f"bad request: {error}"}, status_code=400)
        return _json_response(await run_in_threadpool(handler, body))

    return Route(path, endpoint, methods=["POST"])
