"""Signed tokens (JWT, HS256) as both token plugins use them: making one, and taking one apart once it is genuine.

A secret checks only HS256, whatever a token's own header asks for, so that neither "none" nor a public key used as a
secret gets anywhere. Time is told by the caller: a token must say when it ends, and may not come from the future.
"""

from __future__ import annotations

import base64
import functools
import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from protocol.auth.munge import (
    ExpiredCredential,
    ForgedCredential,
    MalformedCredential,
    RewoundCredential,
)

if TYPE_CHECKING:
    from jwt import PyJWS

__all__ = [
    "LEEWAY_S",
    "MAX_TOKEN",
    "TokenKey",
    "check_begun",
    "header_of",
    "open_token",
    "read_token",
    "seal_token",
    "verified",
]

MAX_TOKEN = 16 << 10
"""Longest token that is looked at, unless the caller expects longer ones."""
LEEWAY_S = 300
"""How far the clocks of two hosts may be apart before a token counts as made in the future."""

_ALGORITHM = "HS256"


class TokenKey:
    """The secret that a cluster's tokens are signed with, any bytes at all. `repr` shows none of it.

    Its `name`, if it has one, stands in the tokens. What holds several keys says which one is meant, in the methods.
    """

    __slots__ = ("name", "secret")

    def __init__(self, secret: bytes, name: str | None = None) -> None:
        if not secret:
            raise ValueError("the token signing key is empty")
        self.secret, self.name = secret, name

    def signing(self) -> TokenKey:
        """What new tokens are made with."""
        return self

    def that_signed(self, token: str, now_s: float) -> TokenKey:
        """What a token is checked with. Raises CredentialError where that is none."""
        return self

    def __repr__(self) -> str:
        return "TokenKey(...)"


def seal_token(key: TokenKey, claims: dict[str, Any]) -> str:
    """A token with these claims, in alphabetical order as Slurm writes them."""
    text = json.dumps(dict(sorted(claims.items())), separators=(",", ":"))
    key = key.signing()
    return _signatures().encode(text.encode(), key.secret, _ALGORITHM, None if key.name is None else {"kid": key.name})


def open_token(key: TokenKey, text: str | None, now_s: float, *, limit: int = MAX_TOKEN) -> dict[str, Any]:
    """The claims of a genuine token that is valid now; the subclass of CredentialError says what is wrong."""
    token = _within(text, limit)
    secret = key.that_signed(token, now_s).secret
    return verified(lambda: _signatures().decode(token, secret, [_ALGORITHM]), now_s)


def verified(payload: Callable[[], bytes], now_s: float) -> dict[str, Any]:
    """The same, where `payload` has PyJWT check the signature."""
    import jwt

    try:
        claims = json.loads(payload())
    except jwt.InvalidAlgorithmError as error:
        raise MalformedCredential(f"the token's signing algorithm is not {_ALGORITHM}") from error
    except jwt.InvalidSignatureError as error:
        raise ForgedCredential("token was not made with this cluster's key") from error
    except (jwt.PyJWTError, ValueError, RecursionError) as error:
        raise MalformedCredential(f"malformed token: {error}") from error
    if not isinstance(claims, dict):
        raise MalformedCredential("the token has no claims")
    _check_times(claims, now_s)
    return claims


def header_of(text: str | None, limit: int = MAX_TOKEN) -> dict[str, Any]:
    """What a token says of how it was signed, unchecked; `kid`, if there, is a text. Raises MalformedCredential."""
    import jwt

    try:
        return _signatures().get_unverified_header(_within(text, limit))
    except (jwt.PyJWTError, ValueError, RecursionError) as error:
        raise MalformedCredential(f"malformed token: {error}") from error


def check_begun(claims: dict[str, Any], name: str, now_s: float) -> None:
    """Raises CredentialError where the time of this claim is yet to come."""
    if (_time(claims, name) or 0) > now_s + LEEWAY_S:
        raise RewoundCredential("the token is dated in the future; check that the clocks are in sync")


def read_token(text: str) -> object:
    """The claims of a token that somebody else has checked. Raises MalformedCredential."""
    try:
        return json.loads(base64.urlsafe_b64decode(text.split(".")[1] + "=="))
    except (IndexError, ValueError) as error:
        raise MalformedCredential(f"malformed token: {error}") from error


@functools.cache
def _signatures() -> PyJWS:
    """What signs and checks. PyJWT by itself refuses secrets that look like another kind of key, such as a PEM file."""
    import jwt  # where it is used: client commands start faster without it

    class AnyBytes(jwt.algorithms.HMACAlgorithm):
        def prepare_key(self, key: str | bytes) -> bytes:
            return key.encode() if isinstance(key, str) else key

        def check_key_length(self, key: bytes) -> None:
            return None

    made = jwt.PyJWS(algorithms=[])
    made.register_algorithm(_ALGORITHM, AnyBytes(AnyBytes.SHA256))
    return made


def _within(text: str | None, limit: int) -> str:
    if not text:
        raise MalformedCredential("no token was provided")
    if len(text) > limit:
        raise MalformedCredential(f"the token has {len(text)} characters; the maximum is {limit}")
    return text


def _check_times(claims: dict[str, Any], now_s: float) -> None:
    if (ends_s := _time(claims, "exp")) is None:
        raise MalformedCredential("the token has no expiry time")
    if now_s >= ends_s:
        raise ExpiredCredential(f"token expired {int(now_s - ends_s)} s ago")
    check_begun(claims, "iat", now_s)


def _time(claims: dict[str, Any], name: str) -> float | None:
    """A point in time; None where the token names none. Raises MalformedCredential for anything else."""
    value = claims.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < 1 << 53:
        raise MalformedCredential(f"the token's {name} claim is not a timestamp")
    return value
