"""Finds the end of a job's output file on a node, and prepares output for display."""

from __future__ import annotations

import re

from protocol.job_output import CHUNK_BYTES

TAIL_BYTES = 64 << 10
MAX_TAIL_READS = 60
"""The limit on reads in one search for the end of a file."""
_ESCAPE_SEQUENCES = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[()][0-9A-Z]|[@-_])")


class EndSearch:
    """A search for the end of a file, in which the caller reads chunks at `offset`.

    Nodes do not report file sizes, but a partial chunk marks the end. The search advances exponentially until it
    overshoots, and then bisects.
    """

    def __init__(self, size: int) -> None:
        """Start near the last known `size` of the file."""
        self.offset, self._low, self._stride = max(0, size - TAIL_BYTES), 0, CHUNK_BYTES
        self._high: int | None = None

    def advance(self, length: int) -> bool:
        """Move `offset` on after a read of `length` bytes. Return False if that read reached the end."""
        low, high = self._low, self._high
        if length == CHUNK_BYTES:
            low = self.offset + CHUNK_BYTES - TAIL_BYTES
            high = None if high is not None and low >= high else high  # The file has grown meanwhile.
        elif length or self.offset <= low:
            return False
        else:
            high = self.offset
        if high is None:
            self.offset = low + self._stride - CHUNK_BYTES
        else:
            self.offset = low if high - low < CHUNK_BYTES else (low + high) // 2
        self._low, self._high, self._stride = low, high, self._stride * 8
        return True


def to_display_lines(text: str) -> list[str]:
    """Split program output into lines and remove escape sequences.

    For a line overwritten with carriage returns, such as a progress bar, keep only the last version.
    """
    lines = _ESCAPE_SEQUENCES.sub("", text).removesuffix("\n").split("\n") if text else []
    return [line.rstrip("\r").rpartition("\r")[2] for line in lines]
