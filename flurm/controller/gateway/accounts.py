"""The gateway's routes for logging in, and those that describe the cluster's users."""

from starlette.requests import Request
from starlette.responses import Response

from flurm.controller.gateway import callers, on_behalf
from flurm.controller.gateway.handling import Caller, HttpError, config_of, in_controller, json_response, read_json
from flurm.controller.gateway.relay import peer_of
from protocol.gateway import Greeting, Login
from protocol.personal_credentials import RedeemRequest, digest_of

MAX_LOGIN_BYTES, MAX_NAME_LENGTH = 1024, 256


async def greet(request: Request) -> Response:
    """Respond with the `Greeting` for a client that is about to log in."""
    config = config_of(request)
    authority = await in_controller(request, callers.read_authority)
    if not config.oidc_issuer:
        return json_response(Greeting(authority))
    return json_response(Greeting(authority, config.http_url, config.http_port if config.uses_https else 0))


async def log_in(request: Request) -> Response:
    """Exchange a one-time code for the personal credential that the client has chosen."""
    login = await read_json(request, Login, MAX_LOGIN_BYTES)
    redemption = RedeemRequest(digest_of(login.code), digest_of(login.secret), login.label)
    await in_controller(request, callers.require_known_secret, redemption.code_digest, redemption.digest)
    await in_controller(request, on_behalf.redeem_code, redemption, peer_of(request))
    return Response(status_code=204)


async def describe_caller(request: Request, caller: Caller) -> Response:
    """Respond with the caller's `Account`."""
    return json_response(await in_controller(request, callers.find_account, caller))


async def describe_user(request: Request, caller: Caller) -> Response:
    """Respond with the uid and name of the user whom the query's `user` names or numbers, or with null."""
    user = request.query_params.get("user", "")
    if not 0 < len(user) <= MAX_NAME_LENGTH or not user.isprintable():
        raise HttpError(400, "expected a user name or uid")
    return json_response(await in_controller(request, callers.find_user, user))
