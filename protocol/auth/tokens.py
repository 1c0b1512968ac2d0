"""Signing and verification of HS256 JWTs, shared by auth/slurm and auth/jwt.

A secret verifies only HS256, regardless of the token's header. This rules out the "none" algorithm and the use of a
public key as a secret. The caller supplies the time. A token must have an expiry time and must not be dated in the
future.
"""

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
    from jwt import Key, PyJWS


MAX_TOKEN_LENGTH = 16 << 10
"""Default limit on the length of a token."""
LEEWAY_S = 300
"""Clock skew allowed before a token counts as dated in the future."""

_ALGORITHM = "HS256"


class TokenKey:
    """The secret that signs a cluster's tokens. It may be any bytes, and `repr` hides it.

    `name`, if set, is the key id (`kid`) in tokens. A subclass with several keys overrides `get_signing_key` and
    `get_verification_key`.
    """

    __slots__ = ("name", "secret")

    def __init__(self, secret: bytes, name: str | None = None) -> None:
        """Store an HS256 secret and its optional key id (`kid`). Raises ValueError if the secret is empty."""
        if not secret:
            raise ValueError("the token signing key is empty")
        self.secret, self.name = secret, name

    def get_signing_key(self) -> TokenKey:
        """Return the key that signs new tokens."""
        return self

    def get_verification_key(self, token: str, now_s: float) -> TokenKey:
        """Return the key that verifies `token`. Raises CredentialError if there is none."""
        return self

    def __repr__(self) -> str:
        """Return a placeholder that keeps the secret out of logs."""
        return "TokenKey(...)"


def sign_jwt(key: TokenKey, claims: dict[str, Any]) -> str:
    """Return an HS256 token with these claims, sorted alphabetically as Slurm does."""
    text = json.dumps(dict(sorted(claims.items())), separators=(",", ":"))
    key = key.get_signing_key()
    headers = None if key.name is None else {"kid": key.name}
    return _get_jws().encode(text.encode(), _bind_secret(key.secret), _ALGORITHM, headers)


def verify_jwt(key: TokenKey, text: str | None, now_s: float, *, limit: int = MAX_TOKEN_LENGTH) -> dict[str, Any]:
    """Verify an HS256 token's signature and validity period, and return its claims.

    Raises a CredentialError subclass.
    """
    token = _check_token_length(text, limit)
    secret = key.get_verification_key(token, now_s).secret
    return decode_verified_claims(lambda: _get_jws().decode(token, _bind_secret(secret), [_ALGORITHM]), now_s)


def decode_verified_claims(verify_signature: Callable[[], bytes], now_s: float) -> dict[str, Any]:
    """Parse the claims that `verify_signature` returns, and check their validity period.

    `verify_signature` calls PyJWT, whose errors are converted to CredentialError subclasses.
    """
    import jwt

    try:
        claims = json.loads(verify_signature())
    except jwt.InvalidAlgorithmError as error:
        raise MalformedCredential(f"the token's signing algorithm is not {_ALGORITHM}") from error
    except jwt.InvalidSignatureError as error:
        raise ForgedCredential("token was not made with this cluster's key") from error
    except (jwt.PyJWTError, ValueError, RecursionError) as error:
        raise MalformedCredential(f"malformed token: {error}") from error
    if not isinstance(claims, dict):
        raise MalformedCredential("the token has no claims")
    _check_validity_period(claims, now_s)
    return claims


def read_unverified_header(text: str | None, limit: int = MAX_TOKEN_LENGTH) -> dict[str, Any]:
    """Return a JWT's header without verifying it. Any `kid` is a string. Raises MalformedCredential."""
    import jwt

    try:
        return _get_jws().get_unverified_header(_check_token_length(text, limit))
    except (jwt.PyJWTError, ValueError, RecursionError) as error:
        raise MalformedCredential(f"malformed token: {error}") from error


def check_not_in_future(claims: dict[str, Any], name: str, now_s: float) -> None:
    """Raise CredentialError if the time in claim `name` is more than LEEWAY_S in the future."""
    if (_get_time_claim(claims, name) or 0) > now_s + LEEWAY_S:
        raise RewoundCredential("the token is dated in the future; check that the clocks are in sync")


def read_unverified_payload(text: str) -> object:
    """Decode the JSON claims of a JWT that was verified elsewhere. Raises MalformedCredential."""
    try:
        return json.loads(base64.urlsafe_b64decode(text.split(".")[1] + "=="))
    except (IndexError, ValueError) as error:
        raise MalformedCredential(f"malformed token: {error}") from error


def _bind_secret(secret: bytes) -> Key | bytes:
    """Return the secret as a key for HS256 only.

    PyJWT 2.15 has no `Key`, and stays loaded when a daemon that started with it is upgraded without a restart.
    """
    import jwt

    return jwt.Key.from_secret(secret, _ALGORITHM, jws=_get_jws()) if hasattr(jwt, "Key") else secret


@functools.cache
def _get_jws() -> PyJWS:
    """Return a PyJWS instance that supports only HS256 and accepts any bytes as the secret.

    By default, PyJWT rejects secrets that look like another kind of key, such as a PEM file.
    """
    import jwt  # Imported lazily so that client commands start faster.

    class RawKeyHmac(jwt.algorithms.HMACAlgorithm):
        """PyJWT's HMAC algorithm without the checks on key format and length."""

        def prepare_key(self, key: str | bytes) -> bytes:
            """Return the key as bytes, without checking its format."""
            return key.encode() if isinstance(key, str) else key

        def check_key_length(self, key: bytes) -> None:
            """Accept a key of any length."""
            return

    jws = jwt.PyJWS(algorithms=[])
    jws.register_algorithm(_ALGORITHM, RawKeyHmac(RawKeyHmac.SHA256))
    return jws


def _check_token_length(text: str | None, limit: int) -> str:
    """Return the token, or raise MalformedCredential if it is missing or longer than `limit`."""
    if not text:
        raise MalformedCredential("no token was provided")
    if len(text) > limit:
        raise MalformedCredential(f"the token has {len(text)} characters; the maximum is {limit}")
    return text


def _check_validity_period(claims: dict[str, Any], now_s: float) -> None:
    """Raise CredentialError if the token has no expiry time, has expired or was issued in the future."""
    if (expires_s := _get_time_claim(claims, "exp")) is None:
        raise MalformedCredential("the token has no expiry time")
    if now_s >= expires_s:
        raise ExpiredCredential(f"token expired {int(now_s - expires_s)} s ago")
    check_not_in_future(claims, "iat", now_s)


def _get_time_claim(claims: dict[str, Any], name: str) -> float | None:
    """Return the timestamp in claim `name`, or None if absent. Raises MalformedCredential if invalid."""
    value = claims.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < 1 << 53:
        raise MalformedCredential(f"the token's {name} claim is not a timestamp")
    return value
