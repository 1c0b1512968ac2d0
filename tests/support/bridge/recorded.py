"""Recorded responses of a real slurmctld (see record_queries.py).

Frames are indexed by release, moment, protocol version and query, and are decoded on demand.
"""

import functools
import gzip
import json
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from protocol.codec import decode_body, pack, unpack
from protocol.frame import decode_frame

DATA_DIR = Path(__file__).parents[2] / "data" / "bridge"
RELEASES = ("22.05", "24.11")
VERSIONS = {"22.05": (0x2600,), "24.11": (0x2700, 0x2800, 0x2900, 0x2A00)}


class RecordedReply(NamedTuple):
    """A recorded slurmctld response, decoded and raw, with the time of recording."""

    msg_type: int
    record: Any
    body: bytes
    now_s: int


@functools.cache
def _load_moments(release: str) -> dict[str, Any]:
    return json.loads(gzip.decompress((DATA_DIR / f"{release}.json.gz").read_bytes()))


def load_reply(release: str, moment: str, query: str, version: int) -> RecordedReply:
    """Return the response that slurmctld `release` sent at `moment` to a client of protocol `version`."""
    recording = _load_moments(release)[moment]
    frame = decode_frame(bytes.fromhex(recording["frames"][f"{version:x}:{query}"])[4:])
    return RecordedReply(
        frame.msg_type, decode_body(frame.msg_type, frame.body, frame.version), frame.body, recording["now"]
    )


def list_queries(release: str, moment: str, version: int) -> list[str]:
    """Return the names of the queries recorded at `moment` for a protocol version."""
    prefix = f"{version:x}:"
    return [name.removeprefix(prefix) for name in _load_moments(release)[moment]["frames"] if name.startswith(prefix)]


def diff_fields(actual: msgspec.Struct, expected: msgspec.Struct, *ignored: str) -> dict[str, tuple[object, object]]:
    """Return {field: (actual, expected)} for the fields that differ, except the `ignored` ones."""
    return {
        name: (getattr(actual, name), getattr(expected, name))
        for name in actual.__struct_fields__
        if name not in ignored and getattr(actual, name) != getattr(expected, name)
    }


def round_trip_record(record: Any, version: int) -> Any:
    """Pack and unpack a record, returning it as a client of protocol `version` would read it."""
    return unpack(type(record), pack(record, version), version)
