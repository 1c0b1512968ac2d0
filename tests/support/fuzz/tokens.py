"""Validly signed tokens that contain arbitrary bytes, and the keys that verify them."""

from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterator
from functools import cache
from hmac import digest
from json import dumps
from pathlib import Path
from tempfile import TemporaryDirectory

from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from flurm.config.jwks import KeySet
from protocol.auth.authenticator import Authenticator, NoneSigner
from protocol.auth.jwks import ProviderKeys
from tests.support.protocol.wire_data import TOKEN_KEY

JWT_HEADERS = _CLUSTER_HEADER, _PROVIDER_HEADER = (
    b'{"alg":"HS256","kid":"a","typ":"JWT"}',
    b'{"alg":"RS256","kid":"a","typ":"JWT"}',
)
_CLAIMS = b'{"exp":4000000000,"sun":"alice"}'


def token_variants(data: bytes) -> Iterator[str]:
    """Yield `data` as a raw token, then as the claims and as the header of validly signed tokens.

    Tokens are signed with the cluster's key and with the identity provider's key.
    """
    yield data.decode("utf-8", "surrogateescape")
    for header, claims in ((_CLUSTER_HEADER, data), (data, _CLAIMS)):
        signed = _encode_segments(header, claims)
        yield f"{signed}.{_encode_segments(digest(TOKEN_KEY.secret, signed.encode(), 'sha256'))}"
    for header, claims in ((_PROVIDER_HEADER, data), (data, _CLAIMS)):
        signed = _encode_segments(header, claims)
        yield f"{signed}.{_encode_segments(RSAAlgorithm(RSAAlgorithm.SHA256).sign(signed.encode(), _provider_key()))}"


@cache
def token_verifiers() -> tuple[Authenticator, KeySet]:
    """Return a verifier of cluster- and provider-issued user tokens, and a slurm.jwks with the cluster key."""
    provider = ProviderKeys()
    provider.load(_make_jwks(RSAAlgorithm.to_jwk(_provider_key().public_key(), as_dict=True)))
    users = {"alice": (1000, 1000)}
    authority = Authenticator(
        NoneSigner(0, 0, ""), jwt_key=TOKEN_KEY, provider=provider, user_claim="name", user_ids=users.get
    )
    with TemporaryDirectory() as directory:
        file = Path(directory, "slurm.jwks")
        file.touch(0o600)
        file.write_bytes(_make_jwks({"alg": "HS256", "kty": "oct", "k": b64encode(TOKEN_KEY.secret).decode()}))
        return authority, KeySet(str(file))


@cache
def _provider_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


def _make_jwks(key: dict[str, object]) -> bytes:
    return dumps({"keys": [key | {"kid": "a"}]}).encode()


def _encode_segments(*segments: bytes) -> str:
    return ".".join(urlsafe_b64encode(segment).rstrip(b"=").decode() for segment in segments)
