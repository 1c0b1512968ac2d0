"""The token of a login to the page, for `flurm login` and for the page itself."""

from __future__ import annotations

from collections.abc import Callable

from flurm.config import Config
from protocol.messages import TokenRequest, TokenResponse

__all__ = ["NEEDED", "NoToken", "lifespan_s", "login_token"]

USUAL_S = 12 * 3600
NEEDED = "this cluster's slurm.conf needs AuthAltTypes=auth/jwt, and jwt_key where it has jwks"


class NoToken(Exception):
    """The text says why."""


def lifespan_s(config: Config) -> int:
    """A working day, where the site allows so long."""
    return min(USUAL_S, config.max_token_lifespan or USUAL_S)


def login_token(ask: Callable[[TokenRequest], TokenResponse], config: Config, seconds: int = 0) -> str:
    """One for who asks. Raises NoToken, and what `ask` raises."""
    if not (token := ask(TokenRequest(lifespan=seconds or lifespan_s(config))).token):
        raise NoToken(f"no token: {NEEDED}")
    return token
