"""The gateway's routes that describe the cluster's users."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from flurm.controller.gateway import callers
from flurm.controller.gateway.handling import Caller, in_controller, json_response


async def describe_caller(request: Request, caller: Caller) -> Response:
    """Respond with the caller's `Account`."""
    return json_response(await in_controller(request, callers.find_account, caller))
