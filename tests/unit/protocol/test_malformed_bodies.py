"""Tests of every decoder with truncated bodies, wrong lengths and counts, and trailing bytes.

The result must be a DecodeError that names the message, field and offset, or a record that encodes to the size that was
read. Time and memory must be linear in the size of the input.
"""

import itertools
import time
import tracemalloc
from collections.abc import Iterator
from functools import cache

import pytest

from protocol import versions
from protocol.codec import decode_body, decode_body_at, encode_body, message_name, pack, unpack
from protocol.constants import AUTH_PLUGIN_JWT, MESSAGE_BOUNDS, DbdMessageType, MessageType
from protocol.dbd_nested import unpack_messages
from protocol.errors import DecodeError
from protocol.frame import AuthSection, Forward, Frame, RetItem, decode_frame, encode_frame
from protocol.layout import iter_fields
from protocol.messages import (
    DbdMessages,
    JobInfo,
    NodeInfo,
    NodeInfoResponse,
    ReturnCode,
    SbcastCredential,
    SiblingMessage,
    StepId,
)
from protocol.schema import BODIES, Tail, rest
from protocol.versions import Version
from protocol.wire import Address, Bits
from tests.support.protocol.length_fields import find_length_fields
from tests.support.protocol.wire_data import RandomRecordBuilder, message_types_with_body
from tests.thorough import THOROUGH

ALL_VERSIONS = tuple(Version)
VERSIONS = ALL_VERSIONS if THOROUGH else (ALL_VERSIONS[0], ALL_VERSIONS[-1])
BAD_COUNTS = (0, 1, 1 << 31, 0xFFFFFFFD, 0xFFFFFFFF)
SAMPLES_PER_TYPE = 4 if THOROUGH else 1


@cache
def sample_bodies(version: int) -> list[tuple[int, bytes]]:
    """Return (type, body) for a few small random bodies of every message that has a layout."""
    samples = []
    for msg_type in message_types_with_body():
        first, last = MESSAGE_BOUNDS.get(msg_type, (ALL_VERSIONS[0], ALL_VERSIONS[-1]))
        if first <= version <= last:
            candidates = (
                encode_body(msg_type, RandomRecordBuilder(seed, version).body(msg_type), version) for seed in range(12)
            )
            samples += [(msg_type, body) for body in sorted(candidates, key=len)[4 : 4 + SAMPLES_PER_TYPE]]
    return samples


def try_decode(msg_type: int, body: bytes, version: int) -> DecodeError | None:
    """Decode a body and return the DecodeError, or None on success.

    Assert that an error has a location, and that a record encodes to as many bytes as were read.
    """
    try:
        record, end = decode_body_at(msg_type, body, 0, version)
    except DecodeError as error:
        assert error.message == message_name(msg_type)
        assert error.field and error.offset is not None and 0 <= error.offset <= len(body), error
        return error
    reencoded = encode_body(msg_type, record, version)
    assert len(reencoded) == end, message_name(msg_type)
    return None


def corrupt_counts(msg_type: int, body: bytes, version: int) -> Iterator[bytes]:
    """Yield copies of the body, each with one length or count field replaced by a wrong value."""
    record = BODIES[msg_type]
    assert record is not None
    for offset, width in find_length_fields(record, body, version):
        for bad_count in BAD_COUNTS:
            yield body[:offset] + (bad_count & (1 << 8 * width) - 1).to_bytes(width, "big") + body[offset + width :]


@pytest.mark.parametrize("version", VERSIONS, ids=versions.name)
def test_truncated_body_is_rejected(version):
    for msg_type, body in sample_bodies(version):
        for end in range(0, len(body), 1 if THOROUGH else 1 + len(body) // 40):
            if try_decode(msg_type, body[:end], version) is None:
                assert has_variable_tail(msg_type), message_name(msg_type)


def has_variable_tail(msg_type: int) -> bool:
    """Return whether the message ends in fields that consume any remaining bytes."""
    record = BODIES[msg_type]
    return record is not None and any(
        field.type == rest or isinstance(field.type, Tail) for field in iter_fields(record.WIRE)
    )


@pytest.mark.parametrize("version", VERSIONS, ids=versions.name)
def test_wrong_count_yields_record_or_error_with_location(version):
    tried = rejected = 0
    for msg_type, body in sample_bodies(version):
        for corrupted in corrupt_counts(msg_type, body, version):
            tried += 1
            rejected += try_decode(msg_type, corrupted, version) is not None
    assert tried > 5000 and rejected > tried // 3


@pytest.mark.parametrize("version", VERSIONS, ids=versions.name)
def test_trailing_bytes_are_rejected_with_offset(version):
    for msg_type, body in sample_bodies(version):
        if not has_variable_tail(msg_type):
            with pytest.raises(DecodeError) as caught:
                decode_body(msg_type, body + b"\0", version)
            assert caught.value.offset == len(body)


@pytest.mark.parametrize("version", VERSIONS[-1:], ids=versions.name)
def test_wrong_count_uses_memory_proportional_to_input(version):
    for msg_type, body in sample_bodies(version):
        variants = [*itertools.islice(corrupt_counts(msg_type, body, version), 2, None, 7 if THOROUGH else 40)]
        body += bytes(2000)
        for corrupted in variants:  # Warm up: codecs are compiled on first use.
            try_decode(msg_type, corrupted + bytes(2000), version)
        tracemalloc.start()
        for corrupted in variants:
            try_decode(msg_type, corrupted + bytes(2000), version)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        assert peak < 200_000 + 100 * len(body), f"{message_name(msg_type)}: {peak} bytes for {len(body)}"


@pytest.mark.parametrize("count", (3, 1 << 20, 0xFFFFFFFF))
def test_hidden_nodes_cannot_inflate_short_response(count):
    """Absent records occupy no bytes, so only the bitmap limits their number."""
    response = NodeInfoResponse(record_count=2, hidden_nodes=Bits(2, 0b11), node_array=[None, None])
    body = encode_body(MessageType.RESPONSE_NODE_INFO, response, Version.V24_11)
    corrupted = count.to_bytes(4, "big") + body[4:]
    started = time.process_time()
    with pytest.raises(DecodeError):
        decode_body(MessageType.RESPONSE_NODE_INFO, corrupted, Version.V24_11)
    assert time.process_time() - started < 1


def test_decoding_hidden_nodes_takes_linear_time():
    def decode_time_s(nodes: int) -> float:
        hidden = Bits(nodes, (1 << nodes) - 1)
        response = NodeInfoResponse(record_count=nodes, hidden_nodes=hidden, node_array=[None] * nodes)
        body = encode_body(MessageType.RESPONSE_NODE_INFO, response, Version.V24_11)
        started = time.process_time()
        decode_body(MessageType.RESPONSE_NODE_INFO, body, Version.V24_11)
        return time.process_time() - started

    small_s, large_s = min(decode_time_s(20_000) for _ in range(3)), decode_time_s(200_000)
    assert large_s < 25 * small_s + 0.05


def test_accounting_messages_inside_messages_do_not_nest():
    msg_type, version = DbdMessageType.DBD_SEND_MULT_MSG, Version.V24_11
    body = encode_body(msg_type, DbdMessages(items=[]), version)
    for _ in range(500):
        body = encode_body(msg_type, DbdMessages(items=[msg_type.to_bytes(2, "big") + body]), version)
    record = decode_body(msg_type, body, version)
    assert isinstance(record, DbdMessages)
    with pytest.raises(DecodeError, match=r"DBD_SEND_MULT_MSG.items\[0\].*cannot be inside"):
        unpack_messages(record, version)


@pytest.mark.parametrize("depth", (2, 20_000))
def test_a_sibling_message_inside_a_sibling_message_is_refused(depth):
    msg_type, version = MessageType.REQUEST_SIB_MSG, Version.V24_11
    message = SiblingMessage(data_type=msg_type, data_version=version, has_data=1, data=ReturnCode())
    message.data_type = MessageType.RESPONSE_SLURM_RC
    head = encode_body(msg_type, message, version)[:-4]
    offset = head.index(int(MessageType.RESPONSE_SLURM_RC).to_bytes(2, "big") + int(version).to_bytes(2, "big"))
    nested = head[:offset] + int(msg_type).to_bytes(2, "big") + head[offset + 2 :]
    error = try_decode(msg_type, nested * depth, version)
    assert error is not None and error.field == "data" and len(str(error)) < 300


def test_string_with_embedded_nul_round_trips():
    job = JobInfo(name="be\0fore", comment="\0")
    for version in ALL_VERSIONS:
        data = pack(job, version)
        decoded = unpack(JobInfo, data, version)
        assert decoded.name == "be\0fore" and decoded.comment == "\0"
        assert pack(decoded, version) == data


def test_a_bitmap_with_bits_beyond_its_size_is_refused():
    body = encode_body(*_hidden_nodes_message(Bits(2, 0b11)))
    with pytest.raises(DecodeError, match=r"hidden_nodes at byte \d+: bitmap of 2 bits has bits beyond its size"):
        decode_body(MessageType.RESPONSE_NODE_INFO, body.replace(b"0x3\0", b"0x7\0"), Version.V24_11)


def _hidden_nodes_message(bitmap: Bits) -> tuple[int, NodeInfoResponse, Version]:
    nodes = [None if bitmap.mask >> i & 1 else NodeInfo() for i in range(bitmap.size)]
    response = NodeInfoResponse(record_count=bitmap.size, hidden_nodes=bitmap, node_array=nodes)
    return MessageType.RESPONSE_NODE_INFO, response, Version.V24_11


def test_truncated_or_corrupted_frame_error_has_offset():
    item = RetItem("n1", MessageType.RESPONSE_SLURM_RC, 0, ReturnCode(return_code=5))
    forward = Forward("n[1-3]", 1000, 50, count=3)
    auth = AuthSection(AUTH_PLUGIN_JWT, "token", "alice")
    frame = Frame(
        MessageType.REQUEST_PING, Version.V24_11, 0, b"", auth, forward, [item] * 3, Address("10.0.0.1", 6817)
    )
    data = encode_frame(frame)[4:]
    broken = [data[:end] for end in range(len(data))]
    broken += [
        data[:offset] + bytes((value,)) + data[offset + 1 :]
        for offset in range(len(data))
        for value in (0, 1, 0x80, 0xFF)
    ]
    rejected = 0
    for variant in broken:
        try:
            decode_frame(variant)
        except DecodeError as error:
            rejected += 1
            assert error.offset is not None or error.reason.startswith("does not exist") or "layout" in error.reason
    assert rejected > len(data)


def test_credential_that_resembles_empty_token_is_not_parsed_as_token():
    """Four zero bytes followed by `eyJ` are not a token: a plain credential's integers can have these bytes."""
    plain = SbcastCredential(step=StepId(sluid=int.from_bytes(b"\0\0\0\0eyJ0", "big")), signature="s")
    data = pack(plain, Version.V25_11)
    decoded = unpack(SbcastCredential, data, Version.V25_11)
    assert decoded.token is None and decoded.step.sluid == plain.step.sluid
    assert pack(decoded, Version.V25_11) == data
