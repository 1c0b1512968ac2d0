"""Tests of encoding and verifying MUNGE credentials, and of the replay cache."""

import base64
import os
import shutil
import subprocess
import time

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol.auth import (
    BodyMismatch,
    Credential,
    CredentialError,
    ExpiredCredential,
    ForgedCredential,
    Identity,
    MalformedCredential,
    MungeKey,
    NoCredential,
    ReplayCache,
    ReplayedCredential,
    RestrictedCredential,
    RewoundCredential,
    Signer,
    TooManyCredentials,
    UnsupportedPlugin,
    authenticate,
    body_digest,
    seal,
    unseal,
)
from protocol.frame import AuthSection, Frame
from protocol.versions import Version

SECRET = bytes(range(128)) * 16
"""A long key; munged uses all of its bytes."""
KEY = MungeKey(SECRET)
IDS = st.integers(0, 0xFFFFFFFE)


def make_credential(payload: bytes = b"hello", **overrides) -> str:
    return seal(KEY, payload, **{"uid": 1001, "gid": 100, "now_s": 1000, **overrides})


@given(st.binary(max_size=300), IDS, IDS, st.integers(0, 1 << 31))
def test_credential_round_trips(payload, uid, gid, now_s):
    credential = unseal(KEY, seal(KEY, payload, uid=uid, gid=gid, now_s=now_s), now_s=now_s)
    assert (credential.payload, credential.uid, credential.gid) == (payload, uid, gid)
    assert (credential.encode_time_s, credential.ttl_s) == (now_s, 300)


def test_same_random_bytes_give_same_credential():
    assert make_credential(random=bytes) == make_credential(random=bytes) != make_credential()


def test_wrong_key_is_rejected():
    with pytest.raises(ForgedCredential):
        unseal(MungeKey(bytes(128)), make_credential(), now_s=1000)


@given(st.integers(0, 10_000), st.integers(0, 7))
def test_flipped_bit_is_detected(position, bit):
    broken = bytearray(base64.b64decode(make_credential(random=bytes)[len("MUNGE:") : -1]))
    broken[position % len(broken)] ^= 1 << bit
    with pytest.raises((ForgedCredential, MalformedCredential)):
        unseal(KEY, f"MUNGE:{base64.b64encode(broken).decode()}:", now_s=1000)


@given(st.text(max_size=80))
def test_arbitrary_string_is_malformed(text):
    for candidate in (text, f"MUNGE:{text}", f"MUNGE:{text}:"):
        with pytest.raises(MalformedCredential):
            unseal(KEY, candidate, now_s=1000)


def test_truncated_credential_is_rejected():
    text = make_credential()
    for end in range(len(text) - 1):
        with pytest.raises(CredentialError):
            unseal(KEY, text[:end] + ":", now_s=1000)


@pytest.mark.parametrize("now_s", (1000 - 300, 1000, 1000 + 300))
def test_credential_is_valid_within_ttl_before_and_after_encoding(now_s):
    assert unseal(KEY, make_credential(), now_s=now_s)


def test_expired_and_future_credentials_raise_different_errors():
    with pytest.raises(ExpiredCredential):
        unseal(KEY, make_credential(), now_s=1301)
    with pytest.raises(RewoundCredential):
        unseal(KEY, make_credential(), now_s=699)
    with pytest.raises(ExpiredCredential):
        unseal(KEY, make_credential(ttl_s=10**6), now_s=1000 + 3601)


def test_a_credential_for_another_reader_is_refused():
    assert unseal(KEY, make_credential(uid_restriction=7), now_s=1000, reader_uid=7)
    with pytest.raises(RestrictedCredential):
        unseal(KEY, make_credential(uid_restriction=7), now_s=1000, reader_uid=8)
    with pytest.raises(RestrictedCredential):
        unseal(KEY, make_credential(gid_restriction=7), now_s=1000, reader_gid=8)


def test_replayed_credential_is_rejected():
    cache = ReplayCache()
    first, second = (unseal(KEY, make_credential(), now_s=1000) for _ in range(2))
    cache.check(first, 1000)
    cache.check(second, 1000)
    with pytest.raises(ReplayedCredential):
        cache.check(first, 1100)


def fake_credential(number, *, uid=5, encoded_s=1000, ttl_s=300):
    return Credential(uid, uid, b"", encoded_s, ttl_s, mac=number.to_bytes(32, "little"))


def test_replay_cache_never_evicts_valid_credentials():
    cache = ReplayCache()
    for number in range(250_000):
        cache.check(fake_credential(number), 1000)
    with pytest.raises(ReplayedCredential):
        cache.check(fake_credential(0), 1300)
    assert len(cache) == 250_000


def test_replay_cache_evicts_expired_entries_regardless_of_order():
    cache = ReplayCache()
    cache.check(fake_credential(0, ttl_s=3600), 1000)
    for number in range(1, 100):
        cache.check(fake_credential(number), 1000)
    cache.check(fake_credential(100, encoded_s=1301), 1301)
    assert len(cache) == 2
    assert cache.has_seen(fake_credential(0, ttl_s=3600))


def test_flooding_replay_cache_blocks_only_that_user():
    cache = ReplayCache(capacity=100)
    for number in range(50):
        cache.check(fake_credential(number), 1000)
    with pytest.raises(TooManyCredentials, match=r"uid 5 in the replay cache \(50\)"):
        cache.check(fake_credential(50), 1000)
    cache.check(fake_credential(51, uid=6), 1000)
    with pytest.raises(ReplayedCredential):
        cache.check(fake_credential(0), 1000)
    cache.check(fake_credential(52, encoded_s=1301), 1301)
    assert len(cache) == 1


def test_short_key_is_rejected_and_repr_hides_key():
    with pytest.raises(ValueError, match="too short"):
        MungeKey(b"secret")
    assert repr(KEY) == "MungeKey(...)"


def make_frame(payload: bytes | None, body: bytes = b"body", msg_type: int = 1008) -> Frame:
    auth = None if payload is None else AuthSection(token=make_credential(payload))
    return Frame(msg_type, Version.V24_11, body=body, auth=auth)


@pytest.mark.parametrize("version", (0x2400, *Version))
@pytest.mark.parametrize("byte_order", ("big", "little"))
def test_credential_without_body_hash_is_accepted_only_for_20_11(version, byte_order):
    """A 22.05 controller announces itself to nodes in the 20.11 format. Such bodies are never decoded."""
    unsigned = msgspec.structs.replace(make_frame(b"\1" + (1008).to_bytes(2, byte_order)), version=version)
    if version == 0x2400:
        assert authenticate(unsigned, KEY, 1000) == Identity(1001, 100)
    else:
        with pytest.raises(BodyMismatch, match="no hash of the message body"):
            authenticate(unsigned, KEY, 1000)


@pytest.mark.parametrize("payload", (b"", b"\1\0\0", b"\2" + bytes(32), b"\2", b"\7abc"))
def test_payloads_that_do_not_fit_the_body_are_refused(payload):
    with pytest.raises(BodyMismatch):
        authenticate(make_frame(payload), KEY, 1000)


def test_missing_credential_or_unsupported_plugin_is_rejected():
    with pytest.raises(NoCredential):
        authenticate(make_frame(None), KEY, 1000)
    with pytest.raises(UnsupportedPlugin):
        authenticate(Frame(1008, auth=AuthSection(102, "token")), KEY, 1000)


def test_a_mismatched_body_does_not_use_up_the_credential():
    cache, signer = ReplayCache(), Signer(KEY, 5, 5)
    original = Frame(1008, Version.V24_11, body=b"body", auth=signer.auth_section(1008, b"body", 1000))
    tampered = Frame(1008, Version.V24_11, body=b"boDy", auth=original.auth)
    with pytest.raises(BodyMismatch):
        authenticate(tampered, KEY, 1000, cache)
    assert authenticate(original, KEY, 1000, cache).uid == 5


@pytest.mark.parametrize(
    ("size", "digest"),
    (
        (0, "1ac2d450fc3b4205d19da7bfca1b37513c0803577ac7167f06fe2ce1f0ef39e5"),
        (17, "6bf75fa2239198db4772e36478f8e19b0f371205f6a9a93a273f51df37122888"),
    ),
)
def test_the_hash_is_kangaroo_twelve(size, digest):
    from Crypto.Hash import KangarooTwelve

    data = bytes(number % 251 for number in range(size))
    assert KangarooTwelve.new(data).read(32).hex() == digest
    assert body_digest(0x1234, data) == KangarooTwelve.new(data, custom=b"\x12\x34").read(32)
    assert body_digest(0x1234, data) != body_digest(0x1235, data)


def test_cached_digest_is_not_reused_for_different_body():
    from Crypto.Hash import KangarooTwelve

    bodies = [bytes((first,)) * 300_000 for first in (1, 1, 2)]
    for body in (*bodies, bodies[0], bodies[2]):
        assert body_digest(2004, body) == KangarooTwelve.new(body, custom=(2004).to_bytes(2, "big")).read(32)


@pytest.fixture
def munged(tmp_path):
    """Start a real munged with the test key and yield its socket path."""
    tmp_path.chmod(0o755)
    key = tmp_path / "key"
    key.write_bytes(SECRET)
    key.chmod(0o600)
    socket = tmp_path / "socket"
    files = [f"--{name}-file={tmp_path / name}" for name in ("pid", "log", "seed")]
    command = [shutil.which("munged") or "/usr/sbin/munged", "-F", "-f", f"--key-file={key}", f"--socket={socket}"]
    process = subprocess.Popen([*command, *files], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    deadline = time.monotonic() + 10
    try:
        while subprocess.run(["munge", "-S", socket, "-n"], capture_output=True).returncode:
            assert time.monotonic() < deadline and process.poll() is None, "munged did not start"
        yield socket
    finally:
        process.terminate()
        process.wait(10)


@pytest.mark.slurm
@pytest.mark.skipif(not shutil.which("munge"), reason="needs munge")
def test_credentials_interoperate_with_real_munged(munged):
    text = seal(KEY, b"from us", uid=os.getuid(), gid=os.getgid(), now_s=time.time())
    opened = subprocess.run(["unmunge", "-S", munged], input=text, capture_output=True, text=True)
    assert opened.returncode == 0 and opened.stdout.endswith("from us")
    for cipher in ("none", "aes128", "aes256"):
        for mac in ("sha256", "sha512"):
            for compression in ("none", "zlib", "bzlib"):
                command = ["munge", "-S", munged, "-c", cipher, "-m", mac, "-z", compression, "-s", "a" * 2000]
                result = subprocess.run(command, capture_output=True, text=True, check=True)
                credential = unseal(KEY, result.stdout.strip(), now_s=time.time())
                assert (credential.payload, credential.uid) == (b"a" * 2000, os.getuid())
