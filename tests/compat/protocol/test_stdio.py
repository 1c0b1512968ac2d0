"""Tests of both ends of a step's I/O connection, with recorded traffic and with malformed input."""

import pytest

from protocol import versions
from protocol.errors import DecodeError, EncodeError
from protocol.stdio import (
    ALL_TASKS,
    MAX_PAYLOAD,
    ConnectionTestReceived,
    EndOfStream,
    InputReceived,
    IoInit,
    OutputReceived,
    Packet,
    PacketType,
    SrunStreams,
    StepStreams,
    StreamError,
    decode_init,
    decode_packet,
    encode_init,
    encode_packet,
)
from protocol.versions import Version
from tests.support.protocol.wire_data import recorded_streams

RELEASES = ("22.05", "24.11", "26.05")
STDOUT, STDERR, STDIN = PacketType.STDOUT, PacketType.STDERR, PacketType.STDIN
KEY = "the signature of the credential"


def connect_pair(tasks: tuple[int, ...] = (4, 7), version: int = Version.V24_11) -> tuple[SrunStreams, StepStreams]:
    """Return the srun and node ends of an open I/O connection for the given tasks."""
    key = KEY.encode() if version <= Version.V23_02 else KEY
    step = StepStreams(IoInit(version, 2, len(tasks), len(tasks), key), tasks)
    srun = SrunStreams(KEY, {2: tasks})
    srun.receive_data(step.open())
    assert srun.next_event() == step.init
    return srun, step


def feed(endpoint: SrunStreams | StepStreams, data: bytes) -> list:
    """Feed bytes to one end of a connection and return the resulting events."""
    endpoint.receive_data(data)
    events = []
    while (event := endpoint.next_event()) is not None:
        events.append(event)
    return events


@pytest.mark.parametrize("release", RELEASES)
def test_recorded_packets_and_init_messages_round_trip_exactly(release):
    seen = set()
    for conversation in recorded_streams(release):
        for mark, data in conversation:
            if mark == "^":
                assert encode_init(decode_init(data)) == data
            else:
                packet = decode_packet(data)
                assert encode_packet(packet) == data
                seen.add((packet.type, bool(packet.data)))
    assert {(kind, full) for kind in (0, 1, 2, 3) for full in (True, False)} <= seen


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("chunk_size", [1, 7, 100_000])
def test_both_ends_reproduce_recorded_traffic(release, chunk_size):
    for (_, init_bytes), *packets in recorded_streams(release):
        init = decode_init(init_bytes)
        decoded = [(mark, decode_packet(data), data) for mark, data in packets]
        tasks = _infer_task_ids(init, [packet for mark, packet, _ in decoded if mark == ">"])
        srun = SrunStreams(init.io_key or b"", {init.nodeid: tasks})
        step = StepStreams(init, tasks)
        assert step.open() == init_bytes
        events = [event for chunk in _split_chunks(init_bytes, chunk_size) for event in feed(srun, chunk)]
        assert events == [init]
        for mark, packet, data in decoded:
            receiver = srun if mark == ">" else step
            events = [event for chunk in _split_chunks(data, chunk_size) for event in feed(receiver, chunk)]
            assert len(events) == 1
            assert _send_packet(srun, step, mark, packet) == data
        assert srun.buffered_bytes == step.buffered_bytes == 0


def _infer_task_ids(init: IoInit, packets: list[Packet]) -> tuple[int, ...]:
    """Return the node's global task IDs from its packets, with unused IDs for tasks that sent none."""
    global_ids = {packet.ltaskid: packet.gtaskid for packet in packets}
    count = max(init.stdout_objs, init.stderr_objs, *(local_id + 1 for local_id in global_ids), 2)
    return tuple(global_ids.get(local_id, local_id if not global_ids else 1000 + local_id) for local_id in range(count))


def _send_packet(srun: SrunStreams, step: StepStreams, mark: str, packet: Packet) -> bytes:
    if mark == ">":
        stream = PacketType(packet.type)
        if packet.data:
            return step.send_output(stream, packet.gtaskid, packet.data)
        return step.end_output(stream, packet.gtaskid)
    return srun.send_input(packet.data, packet.gtaskid) if packet.data else srun.end_input(packet.gtaskid)


def _split_chunks(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


@pytest.mark.parametrize("version", list(Version))
def test_streams_flow_in_every_version_until_all_have_ended(version):
    srun, step = connect_pair(version=version)
    assert srun.open_stream_count == 4
    assert feed(srun, step.send_output(STDOUT, 7, b"hello")) == [OutputReceived(STDOUT, 7, b"hello")]
    assert feed(step, srun.send_input(b"to all")) == [InputReceived(ALL_TASKS, b"to all")]
    assert feed(step, srun.send_input(b"to one", 4)) == [InputReceived(4, b"to one")]
    assert feed(step, srun.end_input(4)) == [EndOfStream(STDIN, 4)]
    assert (
        feed(srun, step.send_connection_test()) == feed(step, srun.send_connection_test()) == [ConnectionTestReceived()]
    )
    for stream in (STDOUT, STDERR):
        for task in (4, 7):
            assert feed(srun, step.end_output(stream, task)) == [EndOfStream(stream, task)]
    assert srun.open_stream_count == 0


def test_long_output_is_split_into_1024_byte_packets():
    srun, step = connect_pair()
    sent = step.send_output(STDERR, 4, b"x" * 2500)
    assert len(sent) == 3 * 10 + 2500
    assert b"".join(event.data for event in feed(srun, sent)) == b"x" * 2500
    assert len(feed(step, srun.send_input(b"y" * (2 * MAX_PAYLOAD)))) == 2


@pytest.mark.parametrize(
    ("data", "error_pattern"),
    [
        (encode_packet(Packet(0, 4, 0, b"x")), "STDIN packet from a node"),
        (encode_packet(Packet(1, 5, 0, b"x")), "no task 5 with local task id 0"),
        (encode_packet(Packet(1, 4, 1, b"x")), "no task 4 with local task id 1"),
        (encode_packet(Packet(1, 4, 9, b"x")), "no task 4 with local task id 9"),
        (b"\0\x05" + bytes(8), "unknown packet type 5"),
        (b"\0\1\0\4\0\0\0\0\4\1", "1025 bytes exceeds the limit of 1024"),
        (b"\0\1\0\4\0\0\xff\xff\xff\xff", "exceeds the limit of 1024"),
        (b"\0\4\0\0\0\0\0\0\0\1x", "connection test packet must be empty, found 1 bytes"),
    ],
)
def test_invalid_packet_from_node_fails_connection(data, error_pattern):
    srun, _ = connect_pair()
    with pytest.raises(DecodeError, match=error_pattern):
        feed(srun, data)
    with pytest.raises(StreamError):
        srun.receive_data(b"more")


def test_data_after_end_of_stream_is_rejected():
    srun, step = connect_pair()
    end = step.end_output(STDOUT, 4)
    feed(srun, end)
    with pytest.raises(StreamError, match="has ended"):
        step.send_output(STDOUT, 4, b"late")
    with pytest.raises(DecodeError, match="has ended already"):
        feed(srun, end)
    srun, step = connect_pair()
    feed(srun, step.end_output(STDOUT, 4))
    with pytest.raises(DecodeError, match="after the end of STDOUT of task 4"):
        feed(srun, encode_packet(Packet(1, 4, 0, b"late")))


def test_invalid_input_packet_is_rejected():
    for packet, error_pattern in (
        (Packet(1, 4, ALL_TASKS, b"x"), "STDOUT packet from srun"),
        (Packet(0, 5, ALL_TASKS, b"x"), "task 5 does not run on this node"),
    ):
        _, step = connect_pair()
        with pytest.raises(DecodeError, match=error_pattern):
            feed(step, encode_packet(packet))


def test_init_must_match_steps_key_nodes_and_streams():
    for init, error_pattern in (
        (IoInit(Version.V24_11, 2, 1, 1, "another key"), "does not match this step"),
        (IoInit(Version.V24_11, 2, 1, 1, None), "does not match this step"),
        (IoInit(Version.V24_11, 3, 1, 1, KEY), "no node 3"),
        (IoInit(Version.V24_11, 2, 9, 1, KEY), "more streams"),
    ):
        srun = SrunStreams(KEY, {2: (0, 1)})
        with pytest.raises(DecodeError, match=error_pattern):
            feed(srun, encode_init(init))


def test_truncated_altered_or_oversized_init_is_rejected():
    init_bytes = encode_init(IoInit(Version.V24_11, 2, 1, 1, KEY))
    for end in range(len(init_bytes)):
        with pytest.raises(DecodeError):
            decode_init(init_bytes[:end])
    with pytest.raises(DecodeError, match="declared length"):
        decode_init(init_bytes + b"x")
    with pytest.raises(DecodeError, match="unknown protocol version"):
        decode_init(init_bytes[:4] + b"\x12\x34" + init_bytes[6:])
    srun = SrunStreams(KEY, {2: (0,)})
    with pytest.raises(DecodeError, match="exceeds the limit of"):
        feed(srun, b"\x7f\xff\xff\xff")


def test_io_key_may_be_a_very_large_token():
    init = IoInit(Version.V24_11, 2, 1, 1, "k" * 100_000)
    assert feed(SrunStreams(init.io_key, {2: (0,)}), encode_init(init)) == [init]


def test_truncated_packet_is_rejected():
    data = encode_packet(Packet(1, 0, 0, b"12345"))
    for end in range(len(data)):
        with pytest.raises(DecodeError):
            decode_packet(data[:end])
    srun, step = connect_pair()
    srun.receive_data(step.send_output(STDOUT, 4, b"12345")[:-1])
    assert srun.next_event() is None
    with pytest.raises(DecodeError, match="ends inside a packet"):
        srun.receive_eof()


def test_api_misuse_raises_stream_or_encode_error():
    srun = SrunStreams(KEY, {2: (4,)})
    step = StepStreams(IoInit(Version.V24_11, 2, 1, 1, KEY), (4,))
    for misuse in (
        lambda: srun.send_input(b"x"),
        lambda: srun.open_stream_count,
        lambda: step.send_output(STDOUT, 4, b"x"),
    ):
        with pytest.raises(StreamError):
            misuse()
    srun, step = connect_pair()
    for misuse in (
        step.open,
        lambda: step.send_output(STDIN, 4, b"x"),
        lambda: step.send_output(STDOUT, 5, b"x"),
        lambda: step.send_output(STDOUT, 4, b""),
        lambda: srun.send_input(b"x", 5),
        lambda: srun.send_input(b""),
    ):
        with pytest.raises(StreamError):
            misuse()
    with pytest.raises(EncodeError):
        encode_packet(Packet(1, 70_000, 0))
    with pytest.raises(EncodeError):
        encode_packet(Packet(1, 0, 0, b"x" * 1025))
    with pytest.raises(EncodeError):
        encode_init(IoInit(version=0x1234))


def test_init_round_trips_in_every_version():
    for version in Version:
        key = b"k\0" if version <= Version.V23_02 else "k"
        init = IoInit(version, 1, 2, 3, key)
        assert decode_init(encode_init(init)) == init, versions.name(version)
