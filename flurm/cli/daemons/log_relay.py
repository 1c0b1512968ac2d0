"""A log that hangs costs lines, not the daemon: a terminal after Ctrl-S, a pipe that nobody reads, a lost file server.

A helper writes the lines. Who logs waits for it a moment, so that a healthy log has a line before its daemon goes on.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

import structlog

from flurm.threads import APPLICATION, helper

__all__ = ["Relay"]

PATIENCE_S = 0.05
MOST_CHARACTERS = 4_000_000
"""So much waits for a log that hangs; later lines are counted and dropped."""

log = structlog.get_logger(__name__)


class Relay:
    """Hands lines to `write`, in their order."""

    def __init__(self, write: Callable[[str], object]) -> None:
        self._write = write
        self._lock = threading.Lock()
        self._lines: deque[str] = deque()
        self._characters = self._lost = 0
        self._writer: threading.Thread | None = None

    def hand(self, line: str) -> None:
        """Have a line written. Nobody waits for a helper that is still busy with earlier ones."""
        with self._lock:
            if self._characters >= MOST_CHARACTERS:
                self._lost += 1
                return
            self._lines.append(line)
            self._characters += len(line)
            if self._writer is not None and self._writer.is_alive():
                return
            self._writer = writer = helper("writes log lines", self._drain, owner=APPLICATION)
            try:
                writer.start()
            except RuntimeError:  # there is no thread to be had; the next line, or the end, takes this one along
                return
        writer.join(PATIENCE_S)

    def finish(self, patience_s: float) -> None:
        """Wait until what was handed over is written, but not for longer than this."""
        writer = self._writer
        if writer is not None and writer.is_alive():
            writer.join(patience_s)
        else:
            self._drain()

    def _drain(self) -> None:
        while (line := self._next()) is not None:
            self._write(line)

    def _next(self) -> str | None:
        """The oldest line; after the last one, a line of how many were lost."""
        with self._lock:
            if self._lines:
                self._characters -= len(self._lines[0])
                return self._lines.popleft()
            lost, self._lost = self._lost, 0
            if not lost:
                self._writer = None
                return None
        log.error("log lines lost", lines=lost, reason="the log took none for too long")
        return self._next()
