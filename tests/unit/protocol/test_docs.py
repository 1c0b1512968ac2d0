"""Check the bytes, annotations, command output and code in docs/internals/wire-protocol.md."""

import re
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from flurm.cli.group import group
from protocol.recorded_messages import check_round_trip, decode_recorded
from protocol.traffic_parser import TrafficParser
from protocol.versions import Version
from tests.support.protocol.wire_data import WIRE_DATA_DIR

PAGE = Path(__file__).parents[3] / "docs" / "internals" / "wire-protocol.md"
HEX = re.compile(r"((?:[0-9a-f]{2}(?: |$))+) *(.*)")
TOKEN = (
    b"MUNGE:AwQFAAD/4SK4Zw//61lTLIyDTjAgYNjNZS+NycNUSJ2kc+wHiYjZkz5dGoI0Jcap1CChw++Jh0NaDXWrFU8217/o"
    b"POvJ2hgmLnsGphxw5XabgEYZZG/beY917MKr80Xq8u1LQ/+FfxWv6TuePiUIZHbbkBfL8mEaax3YoksbXkY9SVSeNg==:\0"
)
"""The credential of the example request, which the page abbreviates as `...`."""


def fenced_blocks(language: str, page: Path = PAGE) -> list[tuple[str, str]]:
    """Return the name (from a leading comment, if any) and text of every fenced block in that language."""
    return re.findall(rf"```{language}\n(?:# (\w+)\n)?(.*?)```", page.read_text(), re.DOTALL)


def annotated_lines(name: str) -> list[tuple[bytes, str, int | None]]:
    """Return (bytes, field name, value) for each line of an annotated hex block."""
    rows = []
    for line in dict(fenced_blocks("text"))[name].splitlines():
        match = HEX.fullmatch(TOKEN.hex(" ") if line.startswith("...") else line)
        assert match, line
        tokens = match[2].split()
        rows.append((bytes.fromhex(match[1]), tokens[0] if tokens else "", int(tokens[1], 0) if tokens else None))
    return rows


def block_bytes(name: str) -> bytes:
    return b"".join(chunk for chunk, _, _ in annotated_lines(name))


@pytest.mark.parametrize("name", ["request", "reply", "persist", "io"])
def test_annotated_values_match_bytes(name):
    annotated = [(chunk, number) for chunk, _, number in annotated_lines(name) if number is not None]
    assert len(annotated) >= 6
    for chunk, number in annotated:
        assert int.from_bytes(chunk, "big") == number


@pytest.mark.parametrize("name", ["request", "reply"])
def test_example_frames_round_trip_and_match_annotations(name):
    data = block_bytes(name)
    assert check_round_trip("rpc", data).verdict == "exact"
    message = decode_recorded("rpc", data)
    documented = {field: number for _, field, number in annotated_lines(name)}
    assert (documented["version"], documented["msg_type"], documented["flags"]) == (
        message.version,
        message.number,
        message.frame.flags,
    )
    body = [field for _, field, _ in annotated_lines(name) if field in message.record.__struct_fields__]
    assert body and all(documented[field] == getattr(message.record, field) for field in body)


def test_persistent_example_round_trips():
    data = block_bytes("persist")
    assert check_round_trip("persist", data, Version.V24_11).verdict == "exact"
    record = decode_recorded("persist", data, Version.V24_11).record
    documented = {field: number for _, field, number in annotated_lines("persist")}
    assert (record.rc, record.ret_info, record.flags) == (documented["rc"], documented["ret_info"], documented["flags"])


def test_io_example_is_init_message_and_packet():
    pieces = TrafficParser().feed("c2s", block_bytes("io"))
    assert [(piece.kind, piece.name) for piece in pieces] == [("io_init", "IO_INIT"), ("io", "IO_STDOUT")]
    assert [check_round_trip(piece.kind, piece.data).verdict for piece in pieces] == ["exact", "exact"]


def test_command_output_matches_documentation(tmp_path, monkeypatch):
    (tmp_path / "request.hex").write_text(block_bytes("request").hex(" "))
    (tmp_path / "munge.key").write_bytes((WIRE_DATA_DIR / "munge.key").read_bytes())
    monkeypatch.chdir(tmp_path)
    examples = [
        text for page in (PAGE, WIRE_DATA_DIR / "command-output.md") for _, text in fenced_blocks("console", page)
    ]
    assert len(examples) >= 3
    for text in examples:
        command, _, expected = text.partition("\n")
        assert command.startswith("$ flurm ")
        result = CliRunner().invoke(group, shlex.split(command)[2:])
        assert (result.exit_code, result.stdout.rstrip()) == (0, expected.rstrip()), command


def test_the_python_example_runs(capsys):
    (example,) = (text for _, text in fenced_blocks("python") if "print(" in text)
    exec(compile(example, "docs/internals/wire-protocol.md", "exec"), {"__name__": "example"})
    assert capsys.readouterr().out.splitlines() == [
        "00 00 00 22 00 00",
        "<ReadyBit.NODE_STATE|JOB_STATE|PROLOG_STATE: 7>",
    ]
