"""Login tokens for the web UI, used by `flurm login` and by the web UI itself."""

from collections.abc import Callable
from typing import cast

from flurm.config.records import Config
from protocol.auth.tokens import read_unverified_payload
from protocol.messages.config import TokenRequest, TokenResponse

DEFAULT_LIFESPAN_S = 12 * 3600
JWT_REQUIRED_MESSAGE = (
    "this cluster's slurm.conf needs AuthAltTypes=auth/jwt (and jwt_key in AuthAltParameters if jwks is set)"
)
LIFESPAN_CAPPED_MESSAGE = "the new token expires with the token in SLURM_JWT; unset that variable to get a longer one"


class NoTokenError(Exception):
    """The controller did not issue a JWT for web UI login. The message gives the reason."""


def login_lifespan_s(config: Config) -> int:
    """Return the default login token lifespan: 12 hours, capped by the site's maximum."""
    return min(DEFAULT_LIFESPAN_S, config.max_token_lifespan or DEFAULT_LIFESPAN_S)


def request_login_token(send_request: Callable[[TokenRequest], TokenResponse], config: Config, seconds: int = 0) -> str:
    """Request a JWT for web UI login that lasts `seconds`, or the default lifespan if that is 0.

    Raises NoTokenError, and propagates errors from `send_request`.
    """
    if not (token := send_request(TokenRequest(lifespan=seconds or login_lifespan_s(config))).token):
        raise NoTokenError(f"cannot create a token: {JWT_REQUIRED_MESSAGE}")
    return token


def granted_lifespan_s(token: str) -> int:
    """Return the lifespan of a token that a controller has just issued."""
    claims = cast("dict[str, int]", read_unverified_payload(token))
    return claims["exp"] - claims["iat"]
