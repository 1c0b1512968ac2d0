"""Tests of `flurm wire check` with valid, mismatching, unknown and corrupt recordings."""

import json

import pytest

from flurm.client.wire.recordings import COLUMNS
from protocol.codec import encode_body
from protocol.constants import HeaderFlag, MessageType
from protocol.frame import Frame, encode_frame
from protocol.messages import ConfigFile, ConfigResponse, DbdMessages, PersistInit, PersistReply
from protocol.versions import Version
from tests.support.protocol.wire_data import RECORDED_VERSIONS, WIRE_DATA_DIR, recorded_frames
from tests.support.wire.recordings import make_meta_rows, run_wire, with_length_prefix, write_recording

PING = with_length_prefix(recorded_frames("24.11")[0])


def last_line(result) -> str:
    return result.stdout.splitlines()[-1]


@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_bare_frames_are_all_exact(version):
    count = len(recorded_frames(version))
    result = run_wire("check", WIRE_DATA_DIR / f"frames-{version}.bin")
    assert (result.exit_code, last_line(result)) == (0, f"frames {count} exact {count}")
    assert f"{version}   all" in result.stdout


def test_a_directory_is_searched_and_both_layouts_of_meta_json_are_read(tmp_path):
    frames = [with_length_prefix(frame) for frame in recorded_frames("24.11")[:4]]
    flat_meta = {"columns": COLUMNS, "frames": make_meta_rows(("rpc", frames[0], "24.11"), ("rpc", frames[1], "24.11"))}
    write_recording(tmp_path / "a" / "000-one", frames[0] + frames[1], flat_meta)
    first = {"name": "first", "frames": make_meta_rows(("rpc", frames[2], "24.11"))}
    second = {"name": "second", "frames": make_meta_rows(("rpc", frames[3], "24.11"), start=len(frames[2]))}
    write_recording(tmp_path / "b", frames[2] + frames[3], {"columns": COLUMNS, "steps": [first, second]})
    assert last_line(run_wire("check", tmp_path)) == "frames 4 exact 4"


def test_trailing_byte_fails_with_its_offset(tmp_path):
    body_length = int.from_bytes(PING[10:14], "big")
    longer = with_length_prefix(PING[4:10] + (body_length + 1).to_bytes(4, "big") + PING[14:] + b"x")
    write_recording(
        tmp_path,
        PING + longer,
        {"columns": COLUMNS, "frames": make_meta_rows(("rpc", PING, "24.11"), ("rpc", longer, "24.11"))},
    )
    result = run_wire("check", tmp_path)
    assert (result.exit_code, last_line(result)) == (1, "frames 2 exact 1 failed 1")
    assert "frame 2: " in result.stdout and f"at byte {len(PING)}: 1 unexpected trailing bytes" in result.stdout


def test_reencoding_difference_names_field(tmp_path):
    """A boolean byte of 7 decodes as true, which encodes as 1."""
    record = ConfigResponse(config_files=[ConfigFile(exists=False, file_name="slurm.conf")])
    body = encode_body(MessageType.RESPONSE_CONFIG, record, Version.V24_11)
    good = encode_frame(Frame(MessageType.RESPONSE_CONFIG, Version.V24_11, HeaderFlag.NO_AUTH_CRED, body))
    offset = len(good) - len(body) + 4
    data = good[:offset] + b"\7" + good[offset + 1 :]
    write_recording(tmp_path, data, {"columns": COLUMNS, "frames": make_meta_rows(("rpc", data, "24.11"))})
    (problem,) = json.loads(run_wire("check", tmp_path, "--json").stdout)["problems"]
    assert (problem["verdict"], problem["offset"], problem["frame"]) == ("differs", offset, 1)
    assert (problem["message"], problem["version"], problem["field"]) == (
        "RESPONSE_CONFIG", "24.11", "config_files[0].exists",
    )  # fmt: skip


def test_persistent_connection_is_checked_in_negotiated_version(tmp_path):
    body = encode_body(MessageType.REQUEST_PERSIST_INIT, PersistInit(Version.V26_05, "c", 2, 6817), Version.V24_11)
    init = encode_frame(Frame(6500, Version.V24_11, HeaderFlag.NO_AUTH_CRED, body))
    init_message = with_length_prefix((6500).to_bytes(2, "big") + init[4:])
    reply = encode_body(MessageType.PERSIST_RC, PersistReply("", 0, 0, Version.V25_05), Version.V24_11)
    response = with_length_prefix((1433).to_bytes(2, "big") + reply)
    later = with_length_prefix((8001).to_bytes(2, "big") + bytes(4))
    write_recording(tmp_path, init_message + response + later, None)
    report = json.loads(run_wire("check", tmp_path, "--json").stdout)
    assert [(row["message"], row["version"], row["exact"]) for row in report["messages"]] == [
        ("PERSIST_RC", "24.11", 1),
        ("REQUEST_PERSIST_INIT", "24.11", 1),
        ("RESPONSE_SLURM_RC", "25.05", 1),
    ]


@pytest.mark.parametrize(
    ("kind", "data", "last"),
    [
        ("io_init", bytes.fromhex("00000014 2600 00000001 00000001 00000001 00000002 6b6b"), "exact 1"),
        ("io_init", bytes.fromhex("00000014 2a00 00000001 00000001 00000001 00000002 6b00"), "exact 1"),
        ("io", bytes.fromhex("000100000000000000036e310a"), "exact 1"),
        ("io", bytes.fromhex("00010000000000000000"), "exact 1"),
        ("io", bytes.fromhex("00010000000000000004 6e310a"), "exact 0 failed 1"),
        ("io", bytes.fromhex("0001000000"), "exact 0 failed 1"),
    ],
)  # fmt: skip
def test_streams_of_tasks_are_checked_packet_by_packet(tmp_path, kind, data, last):
    write_recording(tmp_path, data, {"columns": COLUMNS, "frames": make_meta_rows((kind, data, None))})
    assert last_line(run_wire("check", tmp_path)) == f"frames 1 {last}"


def test_nested_messages_are_checked(tmp_path):
    def make_mult_msg(fini: bytes) -> bytes:
        items = DbdMessages(items=[(1401).to_bytes(2, "big") + fini])
        return with_length_prefix((1474).to_bytes(2, "big") + encode_body(1474, items, Version.V24_11))

    good, short = make_mult_msg(b"\0\0\0\1"), make_mult_msg(b"\0")
    write_recording(
        tmp_path, good + short, {"frames": make_meta_rows(("persist", good, "24.11"), ("persist", short, "24.11"))}
    )
    result = run_wire("check", tmp_path)
    assert last_line(result) == "frames 2 exact 1 failed 1"
    assert "items[0].DBD_FINI" in result.stdout
    assert "DBD_FINI (1401): DbdFini" in run_wire("decode", tmp_path).stdout


def test_undecodable_kinds_are_reported_as_unchecked(tmp_path):
    foreign = with_length_prefix(b"whatever")
    meta_rows = make_meta_rows(("rpc", PING, "24.11"), ("telepathy", foreign, None), ("persist", PING, None))
    write_recording(tmp_path, PING + foreign + PING, {"columns": COLUMNS, "frames": meta_rows})
    result = run_wire("check", tmp_path)
    assert (result.exit_code, last_line(result)) == (1, "frames 3 exact 1 unchecked 2")
    assert "no decoder for messages of kind 'telepathy'" in result.stdout


def test_columns_may_be_missing_foreign_or_in_another_order(tmp_path):
    meta = {"columns": ["mood", "len", "off"], "frames": [["good", len(PING), 0]]}
    write_recording(tmp_path / "a", PING, meta)
    write_recording(tmp_path / "b", PING, {"frames": [{"off": 0, "len": len(PING), "version": "99.99", "kind": None}]})
    write_recording(tmp_path / "c", PING, {"columns": COLUMNS, "frames": []})
    write_recording(tmp_path / "d", PING, None)
    assert last_line(run_wire("check", tmp_path)) == "frames 4 exact 4"


@pytest.mark.parametrize("meta", ["no json", '{"frames": [[0, 99999]], "columns": ["off", "len"]}'])
def test_invalid_recording_is_reported_and_others_are_still_checked(tmp_path, meta):
    write_recording(tmp_path / "bad", PING, None)
    (tmp_path / "bad" / "meta.json").write_text(meta)
    write_recording(tmp_path / "good", PING, None)
    result = run_wire("check", tmp_path)
    assert (result.exit_code, last_line(result)) == (1, "frames 1 exact 1")
    assert "meta.json" in result.stdout


def test_a_stream_that_ends_inside_a_frame_is_not_exact(tmp_path):
    (tmp_path / "cut.bin").write_bytes(PING + PING[:30])
    result = run_wire("check", tmp_path / "cut.bin")
    assert (result.exit_code, last_line(result)) == (1, "frames 2 exact 1 failed 1")


def test_a_directory_without_frames_is_an_error(tmp_path):
    result = run_wire("check", tmp_path)
    assert result.exit_code == 1 and "no frames.bin" in result.stderr
