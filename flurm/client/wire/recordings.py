"""The file format of recorded traffic: `frames.bin` holds the messages and `meta.json` indexes them.

`meta.json` has `columns` and `frames`, with one row per message, or `steps`, a list of such objects over one
`frames.bin`. The columns are off, len, t (seconds since the step began), conn, dir (c2s, s2c), client, server, port,
service, kind (see `protocol.recorded_messages`), name, type and version. Only off and len are required; other values
are inferred from the bytes. A file without `meta.json` is read as length-prefixed messages.
"""

import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from struct import Struct
from typing import Any

import msgspec

from protocol import versions
from protocol.recorded_messages import guess_kind
from protocol.traffic_parser import PersistVersionTracker

COLUMNS = ("off", "len", "t", "conn", "dir", "client", "server", "port", "service", "kind", "name", "type", "version")

_U32 = Struct(">I")
_HEX = re.compile(rb"[0-9a-fA-F\s:]+")


class RecordingError(Exception):
    """A recording of Slurm protocol traffic is missing or malformed as a whole."""


class RecordingItem(msgspec.Struct):
    """A recorded Slurm protocol message with its position, bytes and metadata. `number` starts at 1."""

    path: str
    number: int
    offset: int
    data: bytes
    kind: str
    version: int | None = None
    name: str = ""
    direction: str = ""
    conn: int | None = None
    step: str = ""


def find_recordings(paths: Iterable[Path]) -> list[Path]:
    """Return the given traffic recordings, plus every frames*.bin under the given directories.

    A meta.json stands for the frames.bin beside it. Raises RecordingError.
    """
    files: list[Path] = []
    for path in paths:
        if path.is_dir():
            matches = sorted(path.rglob("frames*.bin"))
            if not matches:
                raise RecordingError(f"{path}: no frames.bin found in this directory or its subdirectories")
            files += matches
        else:
            files.append(path.with_name("frames.bin") if path.name == "meta.json" else path)
    return files


def read_messages(path: Path) -> Iterator[RecordingItem]:
    """Yield the Slurm messages in a traffic recording, using the meta.json index if there is one.

    Raises RecordingError or OSError.
    """
    data = path.read_bytes()
    meta = path.with_name("meta.json")
    if path.name != "frames.bin" or not meta.exists():
        yield from from_bytes(data, str(path))
        return
    try:
        metadata = json.loads(meta.read_text())
    except ValueError as error:
        raise RecordingError(f"{meta}: invalid JSON: {error}") from error
    rows = list(_metadata_rows(metadata))
    if not rows and data:
        yield from from_bytes(data, str(path))
        return
    yield from _messages_from_rows(rows, data, str(path))


def from_bytes(data: bytes, path: str = "-", version: int | None = None) -> Iterator[RecordingItem]:
    """Yield the Slurm messages in recorded bytes that have no meta.json index.

    The data holds length-prefixed messages or one unprefixed message, in binary or hexadecimal. `version` is assumed
    for persistent-connection messages until the data reveals one.
    """
    if data and _HEX.fullmatch(data):
        digits = re.sub(rb"[\s:]", b"", data)
        if len(digits) % 2:
            raise RecordingError(f"{path}: the hex dump has an odd number of digits")
        data = bytes.fromhex(digits.decode())
    prefixed = _U32.pack(len(data)) + data
    if len(data) >= 2 and not _is_prefixed(data) and guess_kind(prefixed) != "unknown":
        data = prefixed
    tracker = PersistVersionTracker()
    for number, (offset, frame) in enumerate(split_frames(data), 1):
        kind = guess_kind(frame)
        yield RecordingItem(
            path, number, offset, frame, kind, tracker.version or version if kind == "persist" else None
        )
        tracker.observe(kind, frame)


def split_frames(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, bytes) for each length-prefixed message, and then for any incomplete remainder."""
    offset = 0
    while offset < len(data):
        size = len(data) - offset
        if size >= 4:
            size = min(size, 4 + _U32.unpack_from(data, offset)[0])
        yield offset, data[offset : offset + size]
        offset += size


def _is_prefixed(data: bytes) -> bool:
    """Return whether `data` starts with a 32-bit length that is followed by at least that many bytes."""
    return len(data) >= 4 and 4 + _U32.unpack_from(data)[0] <= len(data)


def _metadata_rows(metadata: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield (step name, row as a dict) for each message that a recording's meta.json indexes.

    The rows are under `frames`, either at the top level or in each of the recording's named `steps`.
    """
    if not isinstance(metadata, dict):
        return
    steps = metadata.get("steps")
    for step in steps if isinstance(steps, list) else [metadata]:
        if not isinstance(step, dict):
            continue
        columns = step.get("columns") or metadata.get("columns") or COLUMNS
        for row in step.get("frames") or ():
            yield str(step.get("name") or ""), row if isinstance(row, dict) else dict(zip(columns, row, strict=False))


def _messages_from_rows(rows: list[tuple[str, dict[str, Any]]], data: bytes, path: str) -> Iterator[RecordingItem]:
    """Yield the messages that a meta.json's (step name, row) pairs locate in the recorded `data`.

    Raises RecordingError if a row points outside the data.
    """
    trackers: dict[Any, PersistVersionTracker] = {}
    for number, (step, row) in enumerate(rows, 1):
        offset, length = row.get("off"), row.get("len")
        if (
            not isinstance(offset, int)
            or not isinstance(length, int)
            or not 0 <= offset <= offset + length <= len(data)
        ):
            raise RecordingError(
                f"{path}: row {number} of meta.json points outside of the file (offset {offset}, length {length})"
            )
        frame = data[offset : offset + length]
        kind = row.get("kind") or guess_kind(frame)
        tracker = trackers.setdefault((step, row.get("conn")), PersistVersionTracker())
        version = _parse_version(row.get("version"))
        version = tracker.version if version is None and kind == "persist" else version
        name, direction = str(row.get("name") or ""), str(row.get("dir") or "")
        yield RecordingItem(path, number, offset, frame, str(kind), version, name, direction, row.get("conn"), step)
        tracker.observe(str(kind), frame)


def _parse_version(value: Any) -> int | None:
    """Return the protocol version for a number or a release name such as "22.05", or else None."""
    if isinstance(value, int):
        return value
    try:
        return versions.by_name(value) if isinstance(value, str) else None
    except KeyError:
        return None
