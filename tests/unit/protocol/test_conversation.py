"""A connection's byte stream must split into correctly classified messages, however it is chunked."""

import pytest

from protocol.codec import encode_body
from protocol.constants import HeaderFlag, MessageType
from protocol.frame import Frame, encode_frame
from protocol.messages import PersistInit, PersistReply, ReturnCode
from protocol.traffic_parser import TrafficParser
from protocol.versions import Version
from tests.support.protocol.wire_data import RECORDED_VERSIONS, recorded_frames

IO_INIT = bytes.fromhex("00000020 2600 00000001 00000001 00000001 0000000e 66616b65207369676e6174757265")
STDOUT = bytes.fromhex("0001 0000 0000 00000003") + b"n1\n"


def with_length_prefix(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


def persist_message(msg_type: int, body: bytes) -> bytes:
    return with_length_prefix(msg_type.to_bytes(2, "big") + body)


def persist_init_frame(msg_type: int = MessageType.REQUEST_PERSIST_INIT, version: int = Version.V24_11) -> bytes:
    body = encode_body(msg_type, PersistInit(Version.V26_05, "c", 2, 6817), version)
    return encode_frame(Frame(msg_type, version, HeaderFlag.NO_AUTH_CRED, body))


def persist_reply(version: int, rc: int = 0) -> bytes:
    return persist_message(MessageType.PERSIST_RC, encode_body(1433, PersistReply("", 0, rc, version), Version.V24_11))


def split_messages(*chunks: tuple[str, bytes]) -> list[tuple]:
    """Feed (direction, bytes) chunks to a parser and return (direction, kind, name, version) per message."""
    conversation = TrafficParser()
    pieces = [piece for direction, data in chunks for piece in conversation.feed(direction, data)]
    pieces += conversation.finish()
    assert b"".join(piece.data for piece in pieces) == b"".join(data for _, data in chunks)
    return [(piece.direction, piece.kind, piece.name, piece.version) for piece in pieces]


@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_recorded_frames_are_classified_as_rpc(version):
    expected = Version["V" + version.replace(".", "_")]
    for frame in recorded_frames(version):
        ((_, kind, _, detected),) = split_messages(("c2s", with_length_prefix(frame)))
        assert (kind, detected) == ("rpc", expected)


def test_bytes_that_trickle_in_give_the_same_messages():
    data = with_length_prefix(recorded_frames("24.11")[0])
    trickle = [("c2s", data[offset : offset + 1]) for offset in range(len(data))]
    assert split_messages(*trickle) == split_messages(("c2s", data))


@pytest.mark.parametrize("dbd", [True, False], ids=["to the accounting daemon", "between controllers"])
def test_persistent_messages_are_headerless_and_use_negotiated_version(dbd):
    frame = persist_init_frame()
    first = with_length_prefix((6500).to_bytes(2, "big") + frame[4:]) if dbd else frame
    later = persist_message(MessageType.RESPONSE_SLURM_RC, encode_body(8001, ReturnCode(0), Version.V25_05))
    assert split_messages(("c2s", first), ("s2c", persist_reply(Version.V25_05)), ("c2s", later), ("s2c", later)) == [
        ("c2s", "dbd_init" if dbd else "rpc", "REQUEST_PERSIST_INIT", Version.V24_11),
        ("s2c", "persist", "PERSIST_RC", Version.V24_11),
        ("c2s", "persist", "RESPONSE_SLURM_RC", Version.V25_05),
        ("s2c", "persist", "RESPONSE_SLURM_RC", Version.V25_05),
    ]


def test_rejected_persist_init_does_not_change_version():
    first = with_length_prefix((6500).to_bytes(2, "big") + persist_init_frame()[4:])
    messages = split_messages(
        ("c2s", first), ("s2c", persist_reply(6500, rc=1007)), ("s2c", persist_reply(6500, rc=1007))
    )
    assert [version for _, _, _, version in messages] == [Version.V24_11] * 3


def test_headerless_message_without_persist_init_is_raw_stream():
    assert split_messages(("c2s", persist_reply(Version.V24_11))) == [("c2s", "stream", None, None)]


def test_io_init_switches_both_directions_to_io_packets():
    stdin = bytes.fromhex("0003 0000 ffff 00000000")
    assert split_messages(("c2s", IO_INIT + STDOUT[:7]), ("c2s", STDOUT[7:] + STDOUT), ("s2c", stdin)) == [
        ("c2s", "io_init", "IO_INIT", Version.V22_05),
        ("c2s", "io", "IO_STDOUT", Version.V22_05),
        ("c2s", "io", "IO_STDOUT", Version.V22_05),
        ("s2c", "io", "IO_ALLSTDIN", Version.V22_05),
    ]


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", id="HTTP"),
        pytest.param(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc", id="TLS"),
        pytest.param(b"\xff\xff\xff\xff\x2a\x00\x00\x00", id="a length beyond the limit"),
        pytest.param(b"hi", id="too little to tell"),
        pytest.param(with_length_prefix(recorded_frames("24.11")[0])[:-1], id="a frame that is cut short"),
    ],
)
def test_unrecognized_data_is_raw_stream(data):
    assert split_messages(("c2s", data)) == [("c2s", "stream", None, None)]


def test_frame_after_garbage_stays_raw_stream():
    conversation = TrafficParser()
    conversation.feed("c2s", b"GET / HTTP/1.1\r\n\r\n")
    (piece,) = conversation.feed("c2s", with_length_prefix(recorded_frames("24.11")[0]))
    assert piece.kind == "stream"
