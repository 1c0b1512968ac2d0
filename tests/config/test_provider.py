"""Tokens of an identity provider (AuthAltParameters=jwks): which count, for whom, and what is said of a faulty file."""

import base64
import contextlib
import functools
import hmac
import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from flurm.config import ConfigError, authority_of
from flurm.config.auth import read_keys_again
from flurm.core.effects import Done
from protocol.auth import CredentialError, TokenKey, make_user_token
from tests.application.controllers import until
from tests.application.three import Three
from tests.config.test_auth import config, key_file
from tests.thorough import thorough_only

NOW_S = 10_000
USERS = {"ann": (1, 1), "ben": (2, 2)}


@functools.cache
def private_key(name):
    return rsa.generate_private_key(65537, 2048)


def published(*names, others=()):
    def entry(name):
        public = jwt.algorithms.RSAAlgorithm.to_jwk(private_key(name).public_key(), as_dict=True)
        return public | {"kid": name, "alg": "RS256", "use": "sig"}

    return json.dumps({"keys": [*others, *map(entry, names)]})


def token(signer="a", kid=None, algorithm="RS256", now_s=NOW_S, **claims):
    claims = {name: value for name, value in ({"iat": now_s, "exp": now_s + 600} | claims).items() if value is not None}
    return jwt.encode(claims, private_key(signer), algorithm, {"kid": kid or signer})


def authority(tmp_path, more="", text=None, mode=0o644, **how):
    key_file(tmp_path / "provider.json", (published("a", "b") if text is None else text).encode(), mode)
    key_file(tmp_path / "munge.key", b"m" * 64)
    lines = f"AuthAltTypes=auth/jwt\nAuthAltParameters=jwks={tmp_path}/provider.json{more}\n"
    return authority_of(config(tmp_path, 'munge_key = "munge.key"', lines), user_ids=USERS.get, **how)


@pytest.mark.parametrize(
    ("claims", "uid"),
    [({"login": "ann"}, 1), ({"username": "ben", "login": "ann"}, 2), ({"sun": "ann", "username": "ben"}, 1)],
)
def test_the_user_is_named_in_sun_or_username_or_the_sites_claim(tmp_path, claims, uid):
    assert authority(tmp_path, ",userclaimfield=login").holder_of(token("b", **claims), NOW_S).uid == uid


def with_header(header, signed):
    """A token of ann's whose signature `signed` makes of the rest."""

    def written(data):
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    rest = f"{written(json.dumps(header).encode())}.{token(sun='ann').split('.')[1]}"
    return f"{rest}.{written(signed(rest.encode()))}"


@pytest.mark.parametrize("has_secret", [False, True])
def test_nothing_counts_but_what_the_key_that_is_named_has_signed_for_now(tmp_path, has_secret):
    key_file(tmp_path / "jwt.key", b"j" * 32)
    believer = authority(tmp_path, f",jwt_key={tmp_path}/jwt.key" * has_secret)
    public = private_key("a").public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    for each in (
        token("c", sun="ann"),
        token("c", kid="a", sun="ann"),
        token("b", kid="a", sun="ann"),
        token(algorithm="RS512", sun="ann"),
        token(sun="ann", exp=NOW_S),
        token(sun="ann", exp=None),
        token(sun="ann", nbf=NOW_S + 400),
        token(login="ann"),
        token(sun="nobody"),
        with_header({"alg": "none", "kid": "a"}, lambda rest: b""),
        with_header({"alg": "RS256"}, lambda rest: b"x"),
        with_header({"alg": ["RS256"], "kid": "a"}, lambda rest: b"x"),
        with_header({"alg": "HS256", "kid": "a"}, lambda rest: hmac.digest(public, rest, "sha256")),
        token(sun="ann", padding="x" * 20_000),
        "",
    ):
        with pytest.raises(CredentialError):
            believer.holder_of(each, NOW_S)
    assert believer.holder_of(token(sun="ann"), NOW_S).uid == 1


def test_the_clusters_own_tokens_count_only_where_their_key_is_named_too(tmp_path):
    (tmp_path / "state").mkdir()
    key_file(tmp_path / "state/jwt_hs256.key", b"j" * 32)
    own = make_user_token(TokenKey(b"j" * 32), "ann", NOW_S)
    with pytest.raises(CredentialError, match="only tokens from its identity provider"):
        authority(tmp_path, serves_users=True).holder_of(own, NOW_S)
    assert authority(tmp_path, f",jwt_key={tmp_path}/state/jwt_hs256.key").holder_of(own, NOW_S).uid == 1


def test_keys_for_other_ends_are_passed_over_and_a_node_reads_none(tmp_path):
    others = [{"kty": "EC", "kid": "e"}, {"kty": "RSA", "alg": "RSA-OAEP", "use": "enc", "kid": "a"}]
    assert authority(tmp_path, text=published("a", others=others)).holder_of(token(sun="ann"), NOW_S).uid == 1
    assert authority(tmp_path, text="", is_a_node=True).provider is None


def test_the_file_is_read_again_and_a_faulty_one_changes_nothing(tmp_path):
    believer = authority(tmp_path)
    (tmp_path / "provider.json").write_text(published("c"))
    read_keys_again(believer)
    (tmp_path / "provider.json").unlink()
    with pytest.raises(ConfigError, match="No such file"):
        read_keys_again(believer)
    assert believer.holder_of(token("c", sun="ann"), NOW_S).uid == 1
    with pytest.raises(CredentialError):
        believer.holder_of(token("a", sun="ann"), NOW_S)


@pytest.mark.parametrize(
    ("text", "mode", "said"),
    [
        ("<html>", 0o644, "malformed"),
        ('{"keys": []}', 0o644, "no key for RS256"),
        ('{"keys": [{"kty": "RSA", "kid": "a"}]}', 0o644, "lacks"),
        ('{"keys": [{"kty": "RSA", "kid": "a", "n": "AA", "e": "AQAB"}]}', 0o644, "provider's public keys"),
        (None, 0o646, "chmod o-w"),
    ],
)
def test_a_faulty_file_is_refused_with_what_is_wrong(tmp_path, text, mode, said):
    with pytest.raises(ConfigError, match=f"jwks.*{said}"):
        authority(tmp_path, text=text, mode=mode)


@thorough_only
def test_every_controller_has_the_new_keys_after_a_reconfiguration(tmp_path):
    key_file(tmp_path / "provider.json", published("a").encode())

    def believes(controller):
        with contextlib.suppress(CredentialError):
            return controller.system.env.authority.holder_of(token("b", sun="root"), NOW_S).uid == 0
        return False

    with Three(tmp_path, auth_alt_types=["jwt"], jwks=str(tmp_path / "provider.json")) as three:
        assert not any(map(believes, three.controllers.values()))
        key_file(tmp_path / "provider.json", published("b").encode())
        assert three.controllers["c2"].reconfigure() == Done()
        until(lambda: all(map(believes, three.controllers.values())))
