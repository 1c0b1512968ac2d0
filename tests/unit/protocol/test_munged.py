"""Tests of the MUNGE socket protocol and of the built-in munged's responses."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol.auth.munge import ANY, Credential, MungeKey, seal
from protocol.auth.munged import (
    MAX_BODY,
    DecodeRequest,
    DecodeResponse,
    EncodeRequest,
    EncodeResponse,
    Munged,
    MungeErrno,
    MungeReader,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
)
from protocol.errors import DecodeError

KEY = MungeKey(bytes(range(128)))
U8, U32 = st.integers(0, 0xFF), st.integers(0, 0xFFFFFFFF)
ENCODE_HELLO = bytes.fromhex("00606d4b040200000000190101010000000000ffffffffffffffff0000000568656c6c6f")
"""`munge -s hello`, as libmunge 0.5.15 sends it."""
DECODED_HELLO = bytes.fromhex(
    "00606d4b040500000000300000040500000000012c047f0000016b070cea6b070cea0000000000000000ffffffffffffffff00000005"
    "68656c6c6f"
)
"""The response of munged 0.5.15 to `unmunge` of that credential."""


class FakePeer:
    """The identity of a process connected to the MUNGE socket."""

    def __init__(self, uid: int = 1001, gid: int = 100, extra_groups: tuple[int, ...] = ()) -> None:
        self.uid, self.gid, self._groups = uid, gid, {gid, *extra_groups}

    def groups(self) -> set[int]:
        return self._groups


def encode_credential(munged: Munged, now_s: int = 1000, peer: FakePeer | None = None, **request) -> bytes:
    response = munged.handle(EncodeRequest(**request), peer or FakePeer(), now_s)
    assert isinstance(response, EncodeResponse) and not response.error, response.text
    return response.credential


def decode_credential(
    munged: Munged, credential: bytes, now_s: int = 1000, peer: FakePeer | None = None, retry: int = 0
) -> DecodeResponse:
    response = munged.handle(DecodeRequest(credential, retry), peer or FakePeer(), now_s)
    assert isinstance(response, DecodeResponse)
    return response


def test_request_encoding_matches_libmunge():
    assert encode_request(EncodeRequest(b"hello")) == ENCODE_HELLO
    assert decode_request(ENCODE_HELLO) == EncodeRequest(b"hello")


def test_response_encoding_matches_munged():
    response = decode_response(DECODED_HELLO)
    assert isinstance(response, DecodeResponse) and response.credential is not None
    assert (response.credential.payload, response.credential.ttl_s, response.credential.addr) == (
        b"hello",
        300,
        b"\x7f\0\0\1",
    )
    assert encode_response(response) == DECODED_HELLO


@given(st.binary(max_size=300), U8, U8, U8, st.binary(max_size=255), U32, U32, U32, U8)
def test_requests_round_trip(payload, cipher, mac, compression, realm, ttl_s, uid, gid, retry):
    request = EncodeRequest(payload, cipher, mac, compression, realm, ttl_s, uid, gid, retry)
    assert decode_request(encode_request(request)) == request
    assert decode_request(encode_request(DecodeRequest(payload, retry))) == DecodeRequest(payload, retry)


@given(st.integers(1, 3), st.data())
def test_message_is_reassembled_from_arbitrary_chunks(pieces, data):
    reader, rest = MungeReader(), ENCODE_HELLO
    for _ in range(pieces):
        cut = data.draw(st.integers(0, len(rest) - 1))
        assert reader.feed(rest[:cut]) is None
        rest = rest[cut:]
    assert reader.feed(rest) == ENCODE_HELLO


@pytest.mark.parametrize("end", range(len(ENCODE_HELLO)))
def test_truncated_request_is_rejected(end):
    with pytest.raises(DecodeError):
        decode_request(ENCODE_HELLO[:end])
    body = ENCODE_HELLO[11:end]
    with pytest.raises(DecodeError):
        decode_request(ENCODE_HELLO[:7] + len(body).to_bytes(4, "big") + body)


@pytest.mark.parametrize(
    ("offset", "value"),
    [
        (0, b"\1"),
        (4, b"\3"),
        (5, b"\0"),
        (5, b"\3"),
        (5, b"\6"),
        (7, (MAX_BODY + 1).to_bytes(4, "big")),
        (7, b"\xff" * 4),
    ],
    ids=["magic", "version", "no type", "an answer", "another authentication", "too long", "absurd"],
)
def test_invalid_request_header_is_rejected(offset, value):
    message = ENCODE_HELLO[:offset] + value + ENCODE_HELLO[offset + len(value) :]
    with pytest.raises(DecodeError):
        decode_request(message)


@given(st.binary(max_size=200))
def test_garbage_raises_only_decode_error(data):
    for start in (b"", ENCODE_HELLO[:11], b"\x00\x60\x6d\x4b\x04\x04\x00"):
        try:
            decode_request(start + data)
        except DecodeError:
            pass
        try:
            decode_response(start + data)
        except DecodeError:
            pass


def test_announced_length_is_not_preallocated():
    reader = MungeReader()
    assert reader.feed(ENCODE_HELLO[:7] + MAX_BODY.to_bytes(4, "big")) is None
    assert reader.buffered_bytes == 11


def test_credential_has_identity_of_peer():
    munged = Munged(KEY)
    response = decode_credential(munged, encode_credential(munged, payload=b"x", peer=FakePeer(5, 6)))
    assert response.error == MungeErrno.SUCCESS and response.credential is not None
    assert (response.credential.uid, response.credential.gid, response.credential.payload) == (5, 6, b"x")


@pytest.mark.parametrize(("requested_s", "expected_s"), [(0, 300), (7, 7), (100_000, 3600), (0xFFFFFFFF, 3600)])
def test_requested_ttl_is_capped_at_one_hour(requested_s, expected_s):
    munged = Munged(KEY)
    response = decode_credential(munged, encode_credential(munged, ttl_s=requested_s))
    assert response.credential is not None and response.credential.ttl_s == expected_s


@pytest.mark.parametrize(
    ("algorithms", "error"),
    [
        ({"cipher": 9}, MungeErrno.BAD_CIPHER),
        ({"mac": 0}, MungeErrno.BAD_MAC),
        ({"cipher": 5, "mac": 2}, MungeErrno.BAD_MAC),
        ({"compression": 9}, MungeErrno.BAD_ZIP),
    ],
)
def test_invalid_algorithms_get_specific_errors(algorithms, error):
    assert Munged(KEY).handle(EncodeRequest(**algorithms), FakePeer(), 1000).error == error


def test_replayed_credential_returns_error_with_payload():
    munged = Munged(KEY)
    credential = encode_credential(munged, payload=b"x")
    assert decode_credential(munged, credential).error == MungeErrno.SUCCESS
    replayed = decode_credential(munged, credential)
    assert (replayed.error, replayed.credential.payload) == (MungeErrno.CRED_REPLAYED, b"x")


def test_retry_is_not_treated_as_replay():
    munged = Munged(KEY)
    credential = encode_credential(munged)
    assert decode_credential(munged, credential).error == MungeErrno.SUCCESS
    assert decode_credential(munged, credential, retry=1).error == MungeErrno.SUCCESS
    assert decode_credential(munged, credential).error == MungeErrno.CRED_REPLAYED


def test_first_decode_marked_as_retry_is_still_recorded():
    munged = Munged(KEY)
    credential = encode_credential(munged)
    assert decode_credential(munged, credential, retry=1).error == MungeErrno.SUCCESS
    assert decode_credential(munged, credential).error == MungeErrno.CRED_REPLAYED


@pytest.mark.parametrize(("now_s", "error"), [(1301, MungeErrno.CRED_EXPIRED), (699, MungeErrno.CRED_REWOUND)])
def test_expired_or_rewound_credential_returns_error_with_payload(now_s, error):
    munged = Munged(KEY)
    response = decode_credential(munged, encode_credential(munged, payload=b"x"), now_s)
    assert (response.error, response.credential.payload, response.decode_time_s) == (error, b"x", now_s)


def test_uid_restricted_credential_is_hidden_even_from_root():
    munged = Munged(KEY)
    credential = encode_credential(munged, payload=b"x", uid_restriction=1002)
    for peer in (FakePeer(1001), FakePeer(0)):
        response = decode_credential(munged, credential, now_s=5000, peer=peer)
        assert (response.error, response.credential) == (MungeErrno.CRED_UNAUTHORIZED, None)
    assert decode_credential(munged, credential, peer=FakePeer(1002)).error == MungeErrno.SUCCESS


def test_a_credential_for_a_group_opens_for_its_members():
    munged = Munged(KEY)
    credential = encode_credential(munged, gid_restriction=27)
    assert decode_credential(munged, credential, peer=FakePeer(gid=100)).error == MungeErrno.CRED_UNAUTHORIZED
    assert (
        decode_credential(munged, credential, peer=FakePeer(gid=100, extra_groups=(4, 27))).error == MungeErrno.SUCCESS
    )


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (b"", MungeErrno.SNAFU),
        (b"hello", MungeErrno.BAD_CRED),
        (b"MUNGE:AwQFAAA=", MungeErrno.BAD_CRED),
        (b"MUNGE:!!!!:", MungeErrno.BAD_CRED),
        (b"MUNGE:BAQFAAAA:", MungeErrno.BAD_VERSION),
        (b"MUNGE:AwkFAAAA:", MungeErrno.BAD_CIPHER),
        (b"MUNGE:AwQJAAAA:", MungeErrno.BAD_MAC),
        (b"MUNGE:AwQFCQAA:", MungeErrno.BAD_ZIP),
    ],
)
def test_malformed_credential_gets_mungeds_error_code(text, error):
    assert decode_credential(Munged(KEY), text).error == error


def test_a_credential_of_another_key_is_invalid():
    response = decode_credential(Munged(MungeKey(bytes(128))), encode_credential(Munged(KEY)))
    assert (response.error, response.credential) == (MungeErrno.CRED_INVALID, None)


def test_whitespace_around_credential_is_ignored():
    munged = Munged(KEY)
    assert decode_credential(munged, b"  \n" + encode_credential(munged) + b"\n\0").error == MungeErrno.SUCCESS


@given(st.binary(max_size=400), st.sampled_from(range(6)), st.sampled_from(range(1, 7)), st.sampled_from(range(4)))
def test_credential_round_trips_with_any_algorithms(payload, cipher, mac, compression):
    munged = Munged(KEY)
    response = munged.handle(EncodeRequest(payload, cipher, mac, compression), FakePeer(), 1000)
    if cipher == 5 and mac in (2, 3, 4):
        assert response.error == MungeErrno.BAD_MAC
        return
    assert decode_credential(munged, response.credential).credential.payload == payload


def test_invalid_credential_response_has_no_identity():
    response = decode_response(encode_response(DecodeResponse(MungeErrno.CRED_INVALID, "no")))
    assert (response.error, response.text, response.credential) == (MungeErrno.CRED_INVALID, "no", None)


def test_uid_and_gid_restrictions_must_both_match():
    text = seal(KEY, b"", uid=1, gid=1, now_s=1000, uid_restriction=1001, gid_restriction=27).encode()
    assert decode_credential(Munged(KEY), text, peer=FakePeer(1001, 100)).error == MungeErrno.CRED_UNAUTHORIZED
    assert decode_credential(Munged(KEY), text, peer=FakePeer(1001, 27)).error == MungeErrno.SUCCESS


def test_decoded_credential_reports_its_restrictions():
    munged = Munged(KEY)
    credential = decode_credential(munged, encode_credential(munged, uid_restriction=1001)).credential
    assert isinstance(credential, Credential) and (credential.uid_restriction, credential.gid_restriction) == (
        1001,
        ANY,
    )
