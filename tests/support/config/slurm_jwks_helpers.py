"""Helpers that `unit/config/test_slurm_jwks.py` shares with other test modules."""

import base64
import json


def make_jwk(name, **extra):
    """Return a JWK entry whose secret is derived from its key ID."""
    return {"alg": "HS256", "kty": "oct", "kid": name, "k": base64.b64encode(name.encode() * 32).decode()} | extra


def make_jwks(*entries):
    return json.dumps({"keys": entries})
