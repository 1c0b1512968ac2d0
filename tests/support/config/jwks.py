"""Helpers that `integration/config/test_identity_provider.py` shares with other test modules."""

import functools
import json

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

NOW_S = 10_000


@functools.cache
def private_key(name):
    return rsa.generate_private_key(65537, 2048)


def public_jwks(*names, extra_keys=()):
    """Return a JWKS document with the public keys of the given names."""

    def entry(name):
        public = jwt.algorithms.RSAAlgorithm.to_jwk(private_key(name).public_key(), as_dict=True)
        return public | {"kid": name, "alg": "RS256", "use": "sig"}

    return json.dumps({"keys": [*extra_keys, *map(entry, names)]})


def provider_token(signer="a", kid=None, algorithm="RS256", now_s=NOW_S, **claims):
    """Return a token signed with the named private key. A claim set to None is omitted."""
    claims = {name: value for name, value in ({"iat": now_s, "exp": now_s + 600} | claims).items() if value is not None}
    return jwt.encode(claims, private_key(signer), algorithm, {"kid": kid or signer})
