"""Tests of slurm.jwks: which key signs, which keys verify, and the errors for an invalid file."""

import base64

import pytest

from flurm.config import ConfigError, create_signer
from flurm.config.auth import reload_keys
from protocol.auth import Authenticator, TokenKey
from protocol.auth.munge import ExpiredCredential, ForgedCredential, MalformedCredential
from protocol.auth.tokens import read_unverified_header, sign_jwt, verify_jwt
from tests.support.config.auth_helpers import load_config, write_key
from tests.support.config.jwks import make_jwk, make_jwks

CLAIMS = {"exp": 2000}


def signer_with(tmp_path, *entries):
    """Write a slurm.jwks with these entries and return the resulting signer."""
    write_key(tmp_path / "slurm.jwks", make_jwks(*entries).encode())
    return create_signer(load_config(tmp_path, slurm_conf="AuthType=auth/slurm\n"))


def sign_token(secret, kid):
    """Return a token signed with the key derived from `secret`, with `kid` in its header."""
    return sign_jwt(TokenKey(secret.encode() * 32, kid), CLAIMS)


@pytest.mark.parametrize(("extra", "signing_kid"), [({}, "a"), ({"use": "default"}, "b")])
def test_default_or_first_key_signs_and_slurm_key_is_ignored(tmp_path, extra, signing_kid):
    write_key(tmp_path / "slurm.key", b"s" * 32)
    key = signer_with(tmp_path, make_jwk("a"), make_jwk("b", **extra)).key
    assert sign_jwt(key, CLAIMS) == sign_token(signing_kid, signing_kid)
    assert verify_jwt(key, sign_token(signing_kid, None), 1000) == CLAIMS
    with pytest.raises(ForgedCredential):
        verify_jwt(key, sign_token("s", None), 1000)


def test_token_is_verified_with_its_kid_until_that_key_expires(tmp_path):
    key = signer_with(tmp_path, make_jwk("a"), make_jwk("b", exp=1500)).key
    assert verify_jwt(key, sign_token("b", "b"), 1500) == CLAIMS
    with pytest.raises(ExpiredCredential, match="key b"):
        verify_jwt(key, sign_token("b", "b"), 1501)
    for secret, name in (("b", "a"), ("b", None), ("a", "c")):
        with pytest.raises(ForgedCredential):
            verify_jwt(key, sign_token(secret, name), 1000)


@pytest.mark.parametrize("header", [b'{"alg":"HS256","kid":["a"]}', b"[]", b"[" * 5000, b"\xff"])
def test_malformed_token_header_is_rejected(tmp_path, header):
    token = f"{base64.urlsafe_b64encode(header).decode().rstrip('=')}.{sign_token('a', 'a').partition('.')[2]}"
    with pytest.raises(MalformedCredential):
        verify_jwt(signer_with(tmp_path, make_jwk("a")).key, token, 1000)


@pytest.mark.parametrize("encoded", ["+/" * 11 + "8=", "-_" * 11 + "8"])
def test_key_may_be_base64_or_base64url(tmp_path, encoded):
    assert signer_with(tmp_path, make_jwk("a", k=encoded)).key.secret == base64.b64decode("+/" * 11 + "8=")


def test_keys_are_reloaded_and_invalid_file_keeps_old_keys(tmp_path):
    signer = signer_with(tmp_path, make_jwk("a"))
    write_key(tmp_path / "slurm.jwks", make_jwks(make_jwk("b")).encode())
    reload_keys(Authenticator(signer))
    write_key(tmp_path / "slurm.jwks", b"")
    with pytest.raises(ConfigError, match="invalid JWKS key file"):
        reload_keys(Authenticator(signer))
    assert read_unverified_header(sign_jwt(signer.key, CLAIMS))["kid"] == "b"
    with pytest.raises(ForgedCredential):
        verify_jwt(signer.key, sign_token("a", "a"), 1000)


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        ((), "contains no keys"),
        ((make_jwk("a"), make_jwk("a")), "the same key ID"),
        ((make_jwk("a", use="default"), make_jwk("b", use="default")), "more than one"),
        ((make_jwk("a", k="c2hvcnQ"),), "of key a has fewer than 16 bytes"),
        ((make_jwk("a", k="no base64!"),), "of key a is not base64"),
        ((make_jwk("a", alg="RS256"),), "RS256"),
        (({"kid": "a"},), "missing required field `k`"),
    ],
)
def test_invalid_jwks_error_names_problem(tmp_path, entries, message):
    with pytest.raises(ConfigError, match=f"slurm.jwks.*{message}"):
        signer_with(tmp_path, *entries)


def test_world_readable_jwks_is_rejected(tmp_path):
    write_key(tmp_path / "ours.jwks", make_jwks(make_jwk("a")).encode(), 0o644)
    with pytest.raises(ConfigError, match="chmod 0640"):
        create_signer(load_config(tmp_path, 'auth_type = "slurm"\nslurm_key = "ours.jwks"'))
