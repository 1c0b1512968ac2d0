"""Helpers that `integration/faults/test_storage.py` shares with other test modules."""

from __future__ import annotations

from itertools import takewhile
from pathlib import Path

from tests.support.faults.daemons import Daemons


def last_segment(cluster: Daemons) -> Path:
    return max((cluster.state_dir / "raft").glob("log-*.seg"))


def used_bytes(segment: Path) -> int:
    """Return the offset at which a segment's entries end and its preallocated space begins."""
    with segment.open("rb") as file:
        chunks = takewhile(lambda chunk: chunk.count(0) < len(chunk), iter(lambda: file.read(1 << 16), b""))
        return len(b"".join(chunks).rstrip(b"\0"))
