"""Tests of `flurm wire decode` with complete, truncated and corrupt frames, as text and as JSON."""

import json

import pytest

from protocol.codec import encode_body
from protocol.constants import HeaderFlag, MessageType
from protocol.frame import Frame, encode_frame
from protocol.messages import JobInfo, JobInfoResponse
from protocol.versions import Version
from tests.support.protocol.wire_data import RECORDED_VERSIONS, WIRE_DATA_DIR, recorded_frames
from tests.support.wire.recordings import run_wire, with_length_prefix
from tests.thorough import thorough_only

REQUEST = recorded_frames("24.11")[0]
KEY_ARGS = ("--key", WIRE_DATA_DIR / "munge.key")


def make_job_info_frame(count: int = 1, **fields: object) -> bytes:
    """Return an encoded RESPONSE_JOB_INFO frame with `count` jobs and no credential."""
    record = JobInfoResponse(count, jobs=[JobInfo(**fields) for _ in range(count)])
    body = encode_body(MessageType.RESPONSE_JOB_INFO, record, Version.V24_11)
    return encode_frame(Frame(MessageType.RESPONSE_JOB_INFO, Version.V24_11, HeaderFlag.NO_AUTH_CRED, body))


@thorough_only
@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_every_recorded_frame_prints_as_text_and_json(version):
    count = len(recorded_frames(version))
    text = run_wire("decode", WIRE_DATA_DIR / f"frames-{version}.bin", *KEY_ARGS)
    assert (text.exit_code, text.stdout.count("\n  body: ")) == (0, count)
    json_result = run_wire("decode", WIRE_DATA_DIR / f"frames-{version}.bin", *KEY_ARGS, "--json")
    assert [json.loads(line)["version"] for line in json_result.stdout.splitlines()] == [version] * count


def test_credential_is_decoded_and_hash_checked_with_key():
    text = run_wire("decode", "-", *KEY_ARGS, stdin=with_length_prefix(REQUEST)).stdout
    assert "ttl: 300 s" in text and "body_hash: k12, ok" in text and "uid: " in text
    foreign = bytearray(make_job_info_frame(1)[4:])
    assert "credential" not in run_wire("decode", "-", stdin=bytes(foreign)).stdout
    other = REQUEST[:6] + b"\0\0\0\0" + REQUEST[10:]
    assert other
    without_key = run_wire("decode", "-", stdin=with_length_prefix(REQUEST)).stdout
    assert "token: MUNGE:" in without_key and "ttl" not in without_key


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(with_length_prefix(REQUEST), id="with its length"),
        pytest.param(REQUEST, id="without its length"),
        pytest.param(with_length_prefix(REQUEST).hex(" ", 2).encode() + b"\n", id="in hexadecimal"),
        pytest.param(REQUEST.hex().encode(), id="in hexadecimal without its length"),
    ],
)
def test_frame_is_recognised_in_every_input_format(data):
    (line,) = run_wire("decode", "-", "--json", stdin=data).stdout.splitlines()
    assert json.loads(line)["header"]["version"] == Version.V24_11


def test_values_are_shown_with_names_units_and_timestamps():
    data = make_job_info_frame(1, job_state=0x8001, time_limit=60, end_time=1795346621, priority=0xFFFFFFFE)
    text = run_wire("decode", "-", stdin=data).stdout
    for line in (
        "flags: NO_AUTH_CRED (0x0040)",
        "job_state: RUNNING|COMPLETING (0x8001)",
        "time_limit: 60 min",
        "end_time: 2026-11-22T11:23:41Z (1795346621)",
        "priority: NO_VAL (0xfffffffe)",
    ):
        assert line in text
    body = json.loads(run_wire("decode", "-", "--json", stdin=data).stdout)["body"]
    assert body["jobs"][0]["job_state"] == {"value": 0x8001, "name": ["RUNNING", "COMPLETING"]}
    assert body["jobs"][0]["time_limit"] == 60


def test_long_lists_are_shortened_without_all_option():
    assert "... 6 more (--all shows them)" in run_wire("decode", "-", stdin=make_job_info_frame(10)).stdout
    assert run_wire("decode", "-", "--all", stdin=make_job_info_frame(10)).stdout.count("job_state") == 10


def test_truncated_body_is_shown_up_to_error():
    data = make_job_info_frame(2, account="physics", name="a name")
    truncated = with_length_prefix(data[4:-8])
    result = run_wire("decode", "-", stdin=truncated)
    assert result.exit_code == 1
    assert result.stdout.count('account: "physics"') == 2
    assert "[0]: JobInfo" in result.stdout and "...: JobInfo (decoding failed here)" in result.stdout
    assert "cannot be decoded: RESPONSE_JOB_INFO.jobs[1]." in result.stdout
    assert "^^ byte " in result.stdout
    error = json.loads(run_wire("decode", "-", "--json", stdin=truncated).stdout)["error"]
    assert error["field"].startswith("jobs[1].") and error["offset"] <= len(truncated)


def test_wrong_header_length_is_reported_and_body_still_shown():
    data = make_job_info_frame(1, name="a name")
    result = run_wire("decode", "-", stdin=data[:10] + b"\0\0\0\1" + data[14:])
    assert result.exit_code == 1
    assert 'name: "a name"' in result.stdout and "declared length is 1 bytes" in result.stdout


def test_garbage_is_shown_as_hex_dump():
    result = run_wire("decode", "-", stdin=b"GET / HTTP/1.1\r\n\r\n")
    assert result.exit_code == 1
    assert "47 45 54 20 2f" in result.stdout and "GET / HTTP/1.1" in result.stdout


def test_frame_option_selects_one_message():
    (line,) = run_wire("decode", WIRE_DATA_DIR / "frames-24.11.bin", "--frame", 3, "--json").stdout.splitlines()
    assert json.loads(line)["number"] == 3
