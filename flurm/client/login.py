"""The token of a login to the page, for `flurm login` and for the page itself."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from flurm.config import Config
from protocol.auth.tokens import read_token
from protocol.messages import TokenRequest, TokenResponse

__all__ = ["NEEDED", "SHORTENED", "NoToken", "granted_lifespan_s", "lifespan_s", "login_token"]

USUAL_S = 12 * 3600
NEEDED = "this cluster's slurm.conf needs AuthAltTypes=auth/jwt (and jwt_key in AuthAltParameters if jwks is set)"
SHORTENED = "the new token expires with the token in SLURM_JWT; unset that variable to get a longer one"


class NoToken(Exception):
    """The text says why."""


def lifespan_s(config: Config) -> int:
    """A working day, where the site allows so long."""
    return min(USUAL_S, config.max_token_lifespan or USUAL_S)


def login_token(ask: Callable[[TokenRequest], TokenResponse], config: Config, seconds: int = 0) -> str:
    """One for who asks. Raises NoToken, and what `ask` raises."""
    if not (token := ask(TokenRequest(lifespan=seconds or lifespan_s(config))).token):
        raise NoToken(f"cannot create a token: {NEEDED}")
    return token


def granted_lifespan_s(token: str) -> int:
    """Return the lifespan of a token that a controller has just issued."""
    claims = cast("dict[str, int]", read_token(token))
    return claims["exp"] - claims["iat"]
