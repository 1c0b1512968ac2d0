"""Every recorded frame must decode completely and encode back to the same bytes."""

import jwt
import msgspec
import pytest

from protocol import versions
from protocol.auth import (
    Authenticator,
    BodyMismatch,
    Claims,
    CredentialError,
    Identity,
    ReplayCache,
    ReplayedCredential,
    TokenSigner,
    authenticate,
    make_token,
    verify_slurm_token,
)
from protocol.auth.munge import inspect_credential
from protocol.codec import body_class, decode_body, encode_body, message_name
from protocol.constants import AUTH_PLUGIN_MUNGE, AUTH_PLUGIN_NONE, MessageType
from protocol.credential import (
    get_io_key,
    sign_launch_credential,
    sign_sbcast_credential,
    verify_launch_credential,
    verify_launch_signature,
    verify_sbcast_credential,
    verify_sbcast_signature,
)
from protocol.errors import DecodeError
from protocol.frame import Frame, decode_frame, encode_frame
from protocol.messages import LaunchCredential, SbcastCredential
from tests.support.protocol.wire_data import KEY, RECORDED_VERSIONS, TOKEN_KEY, TOKEN_RECORDINGS, recorded_frames
from tests.thorough import thorough_only

ALL_RECORDINGS = RECORDED_VERSIONS + TOKEN_RECORDINGS


def decoded_frames(version: str) -> list[Frame]:
    return [decode_frame(data) for data in recorded_frames(version)]


def has_munge_credential(frame: Frame) -> bool:
    """Return whether the frame carries a MUNGE credential."""
    return frame.auth is not None and frame.auth.plugin_id == AUTH_PLUGIN_MUNGE


def credential_time_s(frame: Frame) -> int:
    """Return the time at which the frame's credential was created."""
    assert frame.auth is not None
    return inspect_credential(KEY, frame.auth.token).encode_time_s


@pytest.mark.parametrize("version", ALL_RECORDINGS)
def test_recorded_frame_round_trips_exactly(version):
    for data in recorded_frames(version):
        frame = decode_frame(data)
        assert encode_frame(frame)[4:] == data, message_name(frame.msg_type)


@pytest.mark.parametrize("version", ALL_RECORDINGS)
def test_recorded_body_round_trips_exactly(version):
    for frame in decoded_frames(version):
        record = decode_body(frame.msg_type, frame.body, frame.version)
        assert encode_body(frame.msg_type, record, frame.version) == frame.body, message_name(frame.msg_type)


@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_recorded_frame_authenticates_sender(version):
    authenticated = 0
    for frame in decoded_frames(version):
        if has_munge_credential(frame):
            identity = authenticate(frame, KEY, credential_time_s(frame))
            assert identity.uid in (0, 1001, 1002, 64030)
            authenticated += 1
    assert authenticated > 20


@pytest.mark.parametrize("version", ("22.05", "24.11", "26.05"))
def test_tampered_body_is_detected(version):
    frame = next(frame for frame in decoded_frames(version) if has_munge_credential(frame) and len(frame.body) > 50)
    now_s = credential_time_s(frame)
    frame.body = frame.body[:-1] + bytes((frame.body[-1] ^ 1,))
    with pytest.raises(BodyMismatch):
        authenticate(frame, KEY, now_s)


def test_credential_is_bound_to_message_type():
    frame = next(
        frame
        for frame in decoded_frames("22.05")
        if frame.msg_type == MessageType.REQUEST_PING and has_munge_credential(frame)
    )
    now_s = credential_time_s(frame)
    assert authenticate(frame, KEY, now_s)
    frame.msg_type = MessageType.REQUEST_TAKEOVER
    with pytest.raises(BodyMismatch):
        authenticate(frame, KEY, now_s)


def test_a_recorded_frame_is_accepted_once():
    frame = next(frame for frame in decoded_frames("24.11") if has_munge_credential(frame))
    cache, now_s = ReplayCache(), credential_time_s(frame)
    authenticate(frame, KEY, now_s, cache)
    with pytest.raises(ReplayedCredential):
        authenticate(frame, KEY, now_s, cache)


def test_auth_none_frames_require_allow_none():
    frame = next(frame for frame in decoded_frames("22.05") if frame.auth and frame.auth.plugin_id == AUTH_PLUGIN_NONE)
    assert authenticate(frame, KEY, 0, allow_none=True).uid in (0, 1001, 1002, 64030)
    with pytest.raises(CredentialError):
        authenticate(frame, KEY, 0)


@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_recorded_launch_signature_covers_packed_body(version):
    checked = 0
    for frame in decoded_frames(version):
        record = decode_body(frame.msg_type, frame.body, frame.version)
        credential = getattr(record, "slurm_cred", None) or getattr(record, "cred", None)
        if frame.auth is not None and frame.auth.plugin_id != AUTH_PLUGIN_MUNGE:
            continue
        if not getattr(credential, "signature", None) or not hasattr(credential, "credential"):
            continue
        cred_version = getattr(record, "cred_version", 0) or frame.version
        created_s = credential.credential.ctime
        assert verify_launch_signature(credential, cred_version, KEY, created_s).uid in (0, 1001, 64030)
        checked += 1
    assert checked > 0


def test_recorded_sbcast_credential_verifies():
    checked = 0
    for version in ("22.05", "24.11", "26.05"):
        for frame in decoded_frames(version):
            if frame.msg_type == MessageType.RESPONSE_JOB_SBCAST_CRED:
                record = decode_body(frame.msg_type, frame.body, frame.version)
                credential = record.sbcast_cred
                if "MUNGE" not in str(credential.signature):
                    continue
                assert verify_sbcast_signature(credential, frame.version, KEY, credential.ctime).uid in (0, 64030)
                checked += 1
    assert checked >= 3


@pytest.mark.parametrize("recording", TOKEN_RECORDINGS)
def test_recorded_token_authenticates_sender(recording):
    contexts = set()
    for frame in decoded_frames(recording):
        if frame.auth is None:
            continue
        claims = token_claims(frame.auth.token, frozenset(("auth", "sack")))
        authority = Authenticator(TokenSigner(TOKEN_KEY, 0, 0, "cluster1", "ctl1"), reader_uids=(claims.ruid,))
        assert authority.identify(frame, claims.iat) == Identity(claims.uid, claims.gid)
        assert (claims.cluster, claims.exp - claims.iat) == ("cluster1", 60)
        assert make_token(TOKEN_KEY, claims) == frame.auth.token
        contexts.add(claims.context)
        altered = msgspec.structs.replace(frame, body=frame.body + b"x")
        with pytest.raises(BodyMismatch):
            authority.identify(altered, claims.iat)
    assert contexts == {"auth", "sack"}


def token_claims(token: str, contexts: frozenset[str]) -> Claims:
    """Verify a recorded token as of its issue time and return its claims."""
    created_s = jwt.decode(token, options={"verify_signature": False})["iat"]
    return verify_slurm_token(TOKEN_KEY, token, created_s, contexts=contexts)


@pytest.mark.parametrize("recording", TOKEN_RECORDINGS)
def test_generated_launch_token_matches_recording(recording):
    checked = set()
    for frame in decoded_frames(recording):
        record = decode_body(frame.msg_type, frame.body, frame.version)
        credential = getattr(record, "slurm_cred", None) or getattr(record, "cred", None)
        if not isinstance(credential, LaunchCredential) or credential.token is None:
            continue
        assert credential == LaunchCredential(token=credential.token)
        claims = token_claims(credential.token, frozenset(("launch",)))
        body = verify_launch_credential(credential, frame.version, TOKEN_KEY, claims.iat, reader_uids=(0,))
        assert (body.id.pw_name, body.id.uid, body.id.pw_dir) == ("alice", 1001, "/home/alice")
        signer = TokenSigner(TOKEN_KEY, 64030, 64030, claims.cluster, claims.host)
        assert sign_launch_credential(body, frame.version, signer, claims.iat, restrict_uid=0) == credential
        assert get_io_key(credential) == credential.token
        checked.add(frame.msg_type)
    assert len(checked) >= 5


@pytest.mark.parametrize("recording", TOKEN_RECORDINGS)
def test_generated_sbcast_token_matches_recording(recording):
    checked = 0
    for frame in decoded_frames(recording):
        record = decode_body(frame.msg_type, frame.body, frame.version)
        credential = getattr(record, "sbcast_cred", None) or getattr(record, "cred", None)
        if not isinstance(credential, SbcastCredential):
            continue
        claims = token_claims(credential.token, frozenset(("sbcast",)))
        opened = verify_sbcast_credential(credential, frame.version, TOKEN_KEY, claims.iat)
        assert (opened.job_id, opened.nodes, opened.id.pw_name, opened.expiration) == (3, "n1", "alice", claims.exp)
        signer = TokenSigner(TOKEN_KEY, 64030, 64030, claims.cluster, claims.host)
        assert sign_sbcast_credential(opened, frame.version, signer, claims.iat, restrict_uid=0) == credential
        checked += 1
    assert checked == 2


@thorough_only
@pytest.mark.parametrize("version", ALL_RECORDINGS)
def test_truncated_body_is_rejected_with_field_and_offset(version):
    for frame in decoded_frames(version):
        if frame.msg_type == MessageType.REQUEST_DBD_RELAY:
            continue
        size = len(frame.body)
        for end in range(0, size, 1 if size < 300 else size // 60):
            with pytest.raises(DecodeError) as caught:
                decode_body(frame.msg_type, frame.body[:end], frame.version)
            assert caught.value.field and caught.value.offset is not None
            assert message_name(frame.msg_type) in str(caught.value)


@pytest.mark.parametrize("version", ALL_RECORDINGS)
def test_truncated_frame_is_rejected(version):
    for data in recorded_frames(version)[::7]:
        for end in range(0, len(data), max(len(data) // 80, 1)):
            with pytest.raises(DecodeError):
                decode_frame(data[:end])


def test_trailing_bytes_are_accepted_only_if_enabled():
    for frame in decoded_frames("24.11"):
        if frame.msg_type == MessageType.REQUEST_DBD_RELAY:
            continue
        longer = frame.body + b"\0\1"
        with pytest.raises(DecodeError):
            decode_body(frame.msg_type, longer, frame.version)
        record = decode_body(frame.msg_type, longer, frame.version, trailing=True)
        assert record == decode_body(frame.msg_type, frame.body, frame.version)


@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_bit_flip_yields_record_or_decode_error(version):
    outcomes = {True: 0, False: 0}
    for index, frame in enumerate(decoded_frames(version)):
        for step in range(1, 12):
            position = index * 31 + step * 97
            if position >= len(frame.body):
                continue
            broken = bytearray(frame.body)
            broken[position] ^= 1 << step % 8
            try:
                decode_body(frame.msg_type, bytes(broken), frame.version)
                outcomes[True] += 1
            except DecodeError:
                outcomes[False] += 1
    assert outcomes[True] > 50 and outcomes[False] > 10


def test_recordings_cover_expected_message_types():
    seen = {frame.msg_type for version in RECORDED_VERSIONS for frame in decoded_frames(version)}
    assert len(seen) > 150
    assert all(msg_type in set(MessageType) for msg_type in seen)
    assert {versions.name(frame.version) for frame in decoded_frames("23.02")} == {"23.02"}
    assert body_class(MessageType.REQUEST_PING) is None
