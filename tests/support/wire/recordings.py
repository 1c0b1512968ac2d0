"""Helpers that build recordings from test frames, with or without meta.json, and run `flurm wire`."""

import json
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result

from flurm.cli.debug.wire import command
from flurm.client.wire.recordings import COLUMNS


def run_wire(*args: object, stdin: bytes | None = None) -> Result:
    """Run `flurm wire` with the given arguments in this process."""
    return CliRunner().invoke(command, [str(arg) for arg in args], input=stdin)


def with_length_prefix(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


def make_meta_rows(*messages: tuple[str, bytes, str | None], start: int = 0) -> list[list[Any]]:
    """Return meta.json rows for (kind, prefixed bytes, version) messages laid out from offset `start`."""
    rows, offset = [], start
    for kind, data, version in messages:
        fields = {"off": offset, "len": len(data), "conn": 1, "dir": "c2s", "kind": kind, "version": version}
        rows.append([fields.get(column) for column in COLUMNS])
        offset += len(data)
    return rows


def write_recording(directory: Path, data: bytes, meta: dict[str, Any] | None) -> Path:
    """Write frames.bin and, unless `meta` is None, meta.json to `directory`, and return the directory."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "frames.bin").write_bytes(data)
    if meta is not None:
        (directory / "meta.json").write_text(json.dumps(meta))
    return directory
