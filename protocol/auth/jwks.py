"""Verification of RS256 user tokens with an identity provider's public keys (JWKS, RFC 7517).

These keys verify only RS256, and the cluster's secret verifies only HS256. A token's header merely selects between the
two. As in Slurm, the `iss` and `aud` claims are not checked.
"""

from typing import TYPE_CHECKING, Any

import msgspec

from protocol.auth.munge import ForgedCredential
from protocol.auth.tokens import check_not_in_future, decode_verified_claims, read_unverified_header

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey


ALGORITHM = "RS256"


class ProviderKeys:
    """An identity provider's RSA public keys by key id. The set is empty until `load` is called."""

    def __init__(self) -> None:
        """Start without identity provider keys, so that every token is rejected until `load` is called."""
        self._keys: dict[str, RSAPublicKey] = {}

    def load(self, key_set: bytes) -> None:
        """Replace the keys with the RS256 signing keys in a JWKS document, ignoring all others.

        Raises ValueError and keeps the previous keys if the document is invalid.
        """
        try:
            entries = msgspec.json.decode(key_set, type=_JsonWebKeySet).keys
        except msgspec.DecodeError as error:
            raise ValueError(str(error)) from error
        signing_keys = [entry for entry in entries if (entry.kty, entry.alg, entry.use) == ("RSA", ALGORITHM, "sig")]
        if not signing_keys:
            raise ValueError(f"the JWKS file has no key for {ALGORITHM}")
        self._keys = {entry.kid: _to_public_key(entry) for entry in signing_keys}

    def verify(self, token: str, now_s: float) -> dict[str, Any]:
        """Verify an RS256 token's signature and validity period, and return its claims.

        Raises CredentialError.
        """
        import jwt

        key = self._keys.get(read_unverified_header(token).get("kid", ""))
        if key is None:
            raise ForgedCredential("the token's key id is not in this cluster's JWKS file")
        bound_key = jwt.Key.load(key, ALGORITHM) if hasattr(jwt, "Key") else key  # PyJWT 2.15 has no `Key`.
        claims = decode_verified_claims(lambda: jwt.PyJWS([ALGORITHM]).decode(token, bound_key, [ALGORITHM]), now_s)
        check_not_in_future(claims, "nbf", now_s)
        return claims


class _JsonWebKey(msgspec.Struct):
    """One key in a JWKS document."""

    kty: str = ""
    alg: str = ALGORITHM
    use: str = "sig"
    kid: str = ""
    n: str = ""
    e: str = ""


class _JsonWebKeySet(msgspec.Struct):
    """The contents of a JWKS file."""

    keys: list[_JsonWebKey]


def _to_public_key(entry: _JsonWebKey) -> RSAPublicKey:
    """Build an RSA public key from a JWKS entry. Raises ValueError if the entry is incomplete."""
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicNumbers
    from jwt.utils import from_base64url_uint

    if not (entry.kid and entry.n and entry.e):
        raise ValueError("a JWKS key lacks `kid`, `n` or `e`")
    return RSAPublicNumbers(from_base64url_uint(entry.e), from_base64url_uint(entry.n)).public_key()
