"""Tests of peer frame encoding and of the outgoing queue, without a network."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flurm.controller.peers import frames
from flurm.controller.peers.frames import CallRequest, CallResponse, FrameDecoder, FrameError, Hello, Lane, encode
from flurm.controller.peers.outbox import Outbox, QueuedFrame


def test_frame_encoding_matches_documentation():
    data = encode(Hello(2, 2, "test", "a", "b", Lane.RAFT))
    assert data == bytes.fromhex("00000012 97010202") + b"\xa4test\xa1a\xa1b\xa4raft"


@given(st.lists(st.binary(max_size=200)), st.integers(1, 50))
def test_frames_are_reassembled_from_arbitrary_chunks(payloads, size):
    sent = [CallResponse(number, payload) for number, payload in enumerate(payloads)]
    data = b"".join(map(encode, sent))
    reader = FrameDecoder()
    received = [frame for offset in range(0, len(data), size) for frame in reader.feed(data[offset : offset + size])]
    assert received == sent
    assert not reader.has_partial_frame


@given(st.binary(max_size=100))
def test_invalid_bytes_raise_frame_error(data):
    try:
        FrameDecoder(1000).feed(len(data).to_bytes(4, "big") + data)
    except FrameError:
        return
    assert data[:1] and data[0] >> 4 == 9  # A MessagePack array that happens to be a valid frame.


def test_oversized_frame_is_rejected_before_buffering():
    reader = FrameDecoder(frames.MAX_HANDSHAKE_BYTES)
    with pytest.raises(FrameError, match="a frame of 4097 bytes; the limit is 4096"):
        reader.feed((4097).to_bytes(4, "big"))
    with pytest.raises(FrameError):
        encode(CallRequest(1, "x", bytes(frames.MAX_FRAME_BYTES)))


def make_items(*sizes):
    return [QueuedFrame(bytes([index]) * size) for index, size in enumerate(sizes)]


def test_oldest_items_are_dropped_at_count_limit():
    outbox = Outbox(3, 1000, drop_oldest=True)
    for item in make_items(1, 1, 1, 1, 1):
        assert outbox.put(item)
    assert outbox.take(100) == (b"\x02\x03\x04", 3)
    assert outbox.dropped == 2


def test_oldest_items_are_dropped_at_byte_limit():
    outbox = Outbox(100, 10, drop_oldest=True)
    for item in make_items(6, 4, 5):
        outbox.put(item)
    assert (outbox.queued_bytes, outbox.dropped) == (9, 1)


def test_single_item_above_byte_limit_is_still_sent():
    outbox = Outbox(100, 10, drop_oldest=True)
    for item in make_items(1, 50):
        outbox.put(item)
    assert outbox.take(10) == (b"\x01" * 50, 1)


def test_full_non_dropping_outbox_rejects_items():
    outbox = Outbox(2, 10, drop_oldest=False)
    assert [outbox.put(item) for item in make_items(5, 6, 5, 0)] == [True, False, True, False]
    assert outbox.dropped == 0


def test_items_are_batched_up_to_size_limit():
    outbox = Outbox(100, 1000, drop_oldest=True)
    for item in make_items(4, 4, 4):
        outbox.put(item)
    assert [outbox.take(8)[1], outbox.take(8)[1], outbox.take(8)] == [2, 1, (b"", 0)]


def test_cancelled_item_is_not_sent():
    outbox = Outbox(100, 1000, drop_oldest=False)
    outbox.put(QueuedFrame(b"a", lambda: False))
    outbox.put(QueuedFrame(b"b", lambda: True))
    assert outbox.take(100) == (b"b", 1)
