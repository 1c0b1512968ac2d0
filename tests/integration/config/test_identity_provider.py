"""Tests of identity provider tokens (AuthAltParameters=jwks): validation, user mapping and key file errors."""

import base64
import contextlib
import hmac
import json

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from flurm.config import ConfigError, create_authenticator
from flurm.config.auth import reload_keys
from flurm.core.effects import Done
from protocol.auth import CredentialError, TokenKey, make_user_token
from tests.support.config.auth_helpers import load_config, write_key
from tests.support.config.jwks import NOW_S, private_key, provider_token, public_jwks
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

USERS = {"ann": (1, 1), "ben": (2, 2)}


def make_authority(tmp_path, extra_params="", text=None, mode=0o644, **options):
    """Write a provider key file (by default with the keys a and b) and return the authority that uses it."""
    write_key(tmp_path / "provider.json", (public_jwks("a", "b") if text is None else text).encode(), mode)
    write_key(tmp_path / "munge.key", b"m" * 64)
    lines = f"AuthAltTypes=auth/jwt\nAuthAltParameters=jwks={tmp_path}/provider.json{extra_params}\n"
    return create_authenticator(load_config(tmp_path, 'munge_key = "munge.key"', lines), user_ids=USERS.get, **options)


@pytest.mark.parametrize(
    ("claims", "uid"),
    [({"login": "ann"}, 1), ({"username": "ben", "login": "ann"}, 2), ({"sun": "ann", "username": "ben"}, 1)],
)
def test_user_comes_from_sun_then_username_then_configured_claim(tmp_path, claims, uid):
    assert (
        make_authority(tmp_path, ",userclaimfield=login").authenticate_token(provider_token("b", **claims), NOW_S).uid
        == uid
    )


def token_with_header(header, sign):
    """Return a token for ann with a custom header, signed by the function `sign`."""

    def b64url(data):
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    signing_input = f"{b64url(json.dumps(header).encode())}.{provider_token(sun='ann').split('.')[1]}"
    return f"{signing_input}.{b64url(sign(signing_input.encode()))}"


@pytest.mark.parametrize("has_secret", [False, True])
def test_only_current_token_signed_by_its_named_key_is_accepted(tmp_path, has_secret):
    write_key(tmp_path / "jwt.key", b"j" * 32)
    verifier = make_authority(tmp_path, f",jwt_key={tmp_path}/jwt.key" * has_secret)
    public = private_key("a").public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    for invalid in (
        provider_token("c", sun="ann"),
        provider_token("c", kid="a", sun="ann"),
        provider_token("b", kid="a", sun="ann"),
        provider_token(algorithm="RS512", sun="ann"),
        provider_token(sun="ann", exp=NOW_S),
        provider_token(sun="ann", exp=None),
        provider_token(sun="ann", nbf=NOW_S + 400),
        provider_token(login="ann"),
        provider_token(sun="nobody"),
        token_with_header({"alg": "none", "kid": "a"}, lambda data: b""),
        token_with_header({"alg": "RS256"}, lambda data: b"x"),
        token_with_header({"alg": ["RS256"], "kid": "a"}, lambda data: b"x"),
        token_with_header({"alg": "HS256", "kid": "a"}, lambda data: hmac.digest(public, data, "sha256")),
        provider_token(sun="ann", padding="x" * 20_000),
        "",
    ):
        with pytest.raises(CredentialError):
            verifier.authenticate_token(invalid, NOW_S)
    assert verifier.authenticate_token(provider_token(sun="ann"), NOW_S).uid == 1


def test_cluster_tokens_are_accepted_only_with_explicit_jwt_key(tmp_path):
    (tmp_path / "state").mkdir()
    write_key(tmp_path / "state/jwt_hs256.key", b"j" * 32)
    cluster_token = make_user_token(TokenKey(b"j" * 32), "ann", NOW_S)
    with pytest.raises(CredentialError, match="only tokens from its identity provider"):
        make_authority(tmp_path, serves_users=True).authenticate_token(cluster_token, NOW_S)
    assert (
        make_authority(tmp_path, f",jwt_key={tmp_path}/state/jwt_hs256.key")
        .authenticate_token(cluster_token, NOW_S)
        .uid
        == 1
    )


def test_unsuitable_keys_are_skipped_and_nodes_load_none(tmp_path):
    extra_keys = [{"kty": "EC", "kid": "e"}, {"kty": "RSA", "alg": "RSA-OAEP", "use": "enc", "kid": "a"}]
    assert (
        make_authority(tmp_path, text=public_jwks("a", extra_keys=extra_keys))
        .authenticate_token(provider_token(sun="ann"), NOW_S)
        .uid
        == 1
    )
    assert make_authority(tmp_path, text="", is_node=True).provider is None


def test_keys_are_reloaded_and_missing_file_keeps_old_keys(tmp_path):
    verifier = make_authority(tmp_path)
    (tmp_path / "provider.json").write_text(public_jwks("c"))
    reload_keys(verifier)
    (tmp_path / "provider.json").unlink()
    with pytest.raises(ConfigError, match="No such file"):
        reload_keys(verifier)
    assert verifier.authenticate_token(provider_token("c", sun="ann"), NOW_S).uid == 1
    with pytest.raises(CredentialError):
        verifier.authenticate_token(provider_token("a", sun="ann"), NOW_S)


@pytest.mark.parametrize(
    ("text", "mode", "message"),
    [
        ("<html>", 0o644, "malformed"),
        ('{"keys": []}', 0o644, "no key for RS256"),
        ('{"keys": [{"kty": "RSA", "kid": "a"}]}', 0o644, "lacks"),
        ('{"keys": [{"kty": "RSA", "kid": "a", "n": "AA", "e": "AQAB"}]}', 0o644, "provider's public keys"),
        (None, 0o646, "chmod o-w"),
    ],
)
def test_invalid_key_file_error_names_problem(tmp_path, text, mode, message):
    with pytest.raises(ConfigError, match=f"jwks.*{message}"):
        make_authority(tmp_path, text=text, mode=mode)


@thorough_only
def test_every_controller_has_the_new_keys_after_a_reconfiguration(tmp_path):
    write_key(tmp_path / "provider.json", public_jwks("a").encode())

    def accepts_new_key(controller):
        with contextlib.suppress(CredentialError):
            return controller.system.env.authority.authenticate_token(provider_token("b", sun="root"), NOW_S).uid == 0
        return False

    with ThreeControllers(tmp_path, auth_alt_types=["jwt"], jwks=str(tmp_path / "provider.json")) as cluster:
        assert not any(map(accepts_new_key, cluster.controllers.values()))
        write_key(tmp_path / "provider.json", public_jwks("b").encode())
        assert cluster.controllers["c2"].reconfigure() == Done()
        wait_until(lambda: all(map(accepts_new_key, cluster.controllers.values())))
