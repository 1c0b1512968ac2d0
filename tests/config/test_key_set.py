"""slurm.jwks: which key signs, which are believed, and what is said of a faulty file."""

import base64
import json

import pytest

from flurm.config import ConfigError, signer_of
from flurm.config.auth import read_keys_again
from protocol.auth import Authority, TokenKey
from protocol.auth.munge import ExpiredCredential, ForgedCredential, MalformedCredential
from protocol.auth.tokens import header_of, open_token, seal_token
from tests.config.test_auth import config, key_file

CLAIMS = {"exp": 2000}


def entry(name, **more):
    return {"alg": "HS256", "kty": "oct", "kid": name, "k": base64.b64encode(name.encode() * 32).decode()} | more


def key_set(*entries):
    return json.dumps({"keys": entries})


def signer_with(tmp_path, *entries):
    key_file(tmp_path / "slurm.jwks", key_set(*entries).encode())
    return signer_of(config(tmp_path, slurm_conf="AuthType=auth/slurm\n"))


def signed(secret, name):
    return seal_token(TokenKey(secret.encode() * 32, name), CLAIMS)


@pytest.mark.parametrize(("more", "signs"), [({}, "a"), ({"use": "default"}, "b")])
def test_the_default_signs_or_else_the_first_and_slurm_key_beside_them_does_not(tmp_path, more, signs):
    key_file(tmp_path / "slurm.key", b"s" * 32)
    key = signer_with(tmp_path, entry("a"), entry("b", **more)).key
    assert seal_token(key, CLAIMS) == signed(signs, signs)
    assert open_token(key, signed(signs, None), 1000) == CLAIMS
    with pytest.raises(ForgedCredential):
        open_token(key, signed("s", None), 1000)


def test_a_token_counts_with_the_key_that_it_names_until_that_expires(tmp_path):
    key = signer_with(tmp_path, entry("a"), entry("b", exp=1500)).key
    assert open_token(key, signed("b", "b"), 1500) == CLAIMS
    with pytest.raises(ExpiredCredential, match="key b"):
        open_token(key, signed("b", "b"), 1501)
    for secret, name in (("b", "a"), ("b", None), ("a", "c")):
        with pytest.raises(ForgedCredential):
            open_token(key, signed(secret, name), 1000)


@pytest.mark.parametrize("header", [b'{"alg":"HS256","kid":["a"]}', b"[]", b"[" * 5000, b"\xff"])
def test_a_token_with_a_strange_header_is_refused(tmp_path, header):
    token = f"{base64.urlsafe_b64encode(header).decode().rstrip('=')}.{signed('a', 'a').partition('.')[2]}"
    with pytest.raises(MalformedCredential):
        open_token(signer_with(tmp_path, entry("a")).key, token, 1000)


@pytest.mark.parametrize("written", ["+/" * 11 + "8=", "-_" * 11 + "8"])
def test_a_key_may_be_written_in_either_alphabet(tmp_path, written):
    assert signer_with(tmp_path, entry("a", k=written)).key.secret == base64.b64decode("+/" * 11 + "8=")


def test_a_set_is_read_again_and_a_faulty_one_changes_nothing(tmp_path):
    signer = signer_with(tmp_path, entry("a"))
    key_file(tmp_path / "slurm.jwks", key_set(entry("b")).encode())
    read_keys_again(Authority(signer))
    key_file(tmp_path / "slurm.jwks", b"")
    with pytest.raises(ConfigError, match="invalid JWKS key file"):
        read_keys_again(Authority(signer))
    assert header_of(seal_token(signer.key, CLAIMS))["kid"] == "b"
    with pytest.raises(ForgedCredential):
        open_token(signer.key, signed("a", "a"), 1000)


@pytest.mark.parametrize(
    ("entries", "said"),
    [
        ((), "contains no keys"),
        ((entry("a"), entry("a")), "the same key ID"),
        ((entry("a", use="default"), entry("b", use="default")), "more than one"),
        ((entry("a", k="c2hvcnQ"),), "of key a has fewer than 16 bytes"),
        ((entry("a", k="no base64!"),), "of key a is not base64"),
        ((entry("a", alg="RS256"),), "RS256"),
        (({"kid": "a"},), "missing required field `k`"),
    ],
)
def test_a_faulty_set_is_refused_with_what_is_wrong(tmp_path, entries, said):
    with pytest.raises(ConfigError, match=f"slurm.jwks.*{said}"):
        signer_with(tmp_path, *entries)


def test_a_set_that_others_may_read_is_refused(tmp_path):
    key_file(tmp_path / "ours.jwks", key_set(entry("a")).encode(), 0o644)
    with pytest.raises(ConfigError, match="chmod 0640"):
        signer_of(config(tmp_path, 'auth_type = "slurm"\nslurm_key = "ours.jwks"'))
