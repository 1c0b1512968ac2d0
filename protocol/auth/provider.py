"""Tokens of users that an identity provider has signed (RS256), checked with its public keys (RFC 7517).

These keys check RS256 and nothing else, and the cluster's secret HS256 and nothing else: a token's header only chooses
between the two. As in Slurm, `iss` and `aud` are not looked at.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from protocol.auth.munge import ForgedCredential
from protocol.auth.tokens import check_begun, header_of, verified

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

__all__ = ["ALGORITHM", "ProviderKeys"]

ALGORITHM = "RS256"


class ProviderKeys:
    """None at first."""

    def __init__(self) -> None:
        self._keys: dict[str, RSAPublicKey] = {}

    def take(self, key_set: bytes) -> None:
        """Go by this set alone; keys for anything but RS256 are passed over. Raises ValueError, and keeps the last."""
        try:
            entries = msgspec.json.decode(key_set, type=_File).keys
        except msgspec.DecodeError as error:
            raise ValueError(str(error)) from error
        signing = [each for each in entries if (each.kty, each.alg, each.use) == ("RSA", ALGORITHM, "sig")]
        if not signing:
            raise ValueError(f"the JWKS file has no key for {ALGORITHM}")
        self._keys = {each.kid: _public_key(each) for each in signing}

    def open(self, token: str, now_s: float) -> dict[str, Any]:
        """The claims of a genuine token that is valid now. Raises CredentialError."""
        import jwt

        key = self._keys.get(header_of(token).get("kid", ""))
        if key is None:
            raise ForgedCredential("the token's key id is not in this cluster's JWKS file")
        claims = verified(lambda: jwt.PyJWS([ALGORITHM]).decode(token, key, [ALGORITHM]), now_s)
        check_begun(claims, "nbf", now_s)
        return claims


class _Entry(msgspec.Struct):
    kty: str = ""
    alg: str = ALGORITHM
    use: str = "sig"
    kid: str = ""
    n: str = ""
    e: str = ""


class _File(msgspec.Struct):
    keys: list[_Entry]


def _public_key(entry: _Entry) -> RSAPublicKey:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicNumbers
    from jwt.utils import from_base64url_uint

    if not (entry.kid and entry.n and entry.e):
        raise ValueError("a JWKS key lacks `kid`, `n` or `e`")
    return RSAPublicNumbers(from_base64url_uint(entry.e), from_base64url_uint(entry.n)).public_key()
