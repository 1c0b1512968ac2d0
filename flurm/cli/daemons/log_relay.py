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
STAYS_S = 1.0
"""So long the helper waits for a further line: where all CPUs are taken, a new thread waits far longer for one."""
MOST_CHARACTERS = 4_000_000
"""So much waits for a log that hangs; later lines are counted and dropped."""

log = structlog.get_logger(__name__)


class Relay:
    """Hands lines to `write`, in their order."""

    def __init__(self, write: Callable[[str], object]) -> None:
        self._write = write
        self._changed = threading.Condition()
        self._lines: deque[str] = deque()
        self._characters = self._lost = 0
        self._writer: threading.Thread | None = None
        self._is_written = True
        """Whether all that was handed over is."""

    def hand(self, line: str) -> None:
        """Have a line written. Nobody waits for a helper that is still busy with earlier ones."""
        with self._changed:
            if self._characters >= MOST_CHARACTERS:
                self._lost += 1
                return
            self._lines.append(line)
            self._characters += len(line)
            was_written, self._is_written = self._is_written, False
            if not self._has_writer():
                self._writer = helper("writes log lines", lambda: self._drain(STAYS_S), owner=APPLICATION)
                try:
                    self._writer.start()
                except RuntimeError:  # there is no thread to be had; the next line, or the end, takes this one along
                    return
            elif not was_written:
                return
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._is_written, PATIENCE_S)

    def finish(self, patience_s: float) -> None:
        """Wait until what was handed over is written, but not for longer than this."""
        with self._changed:
            if self._has_writer():
                self._changed.wait_for(lambda: self._is_written, patience_s)
                return
        self._drain(0)

    def _has_writer(self) -> bool:
        return self._writer is not None and self._writer.is_alive()

    def _drain(self, stays_s: float) -> None:
        while (line := self._next(stays_s)) is not None:
            self._write(line)

    def _next(self, stays_s: float) -> str | None:
        """The oldest line; after the last one, a line of how many were lost. None where none comes for so long."""
        with self._changed:
            if not (self._lines or self._lost):
                self._is_written = True
                self._changed.notify_all()
                if not self._changed.wait_for(lambda: self._lines, stays_s):
                    self._writer = None
                    return None
            if self._lines:
                self._characters -= len(self._lines[0])
                return self._lines.popleft()
            lost, self._lost = self._lost, 0
        log.error("log lines lost", lines=lost, reason="writes to the log were blocked for too long")
        return self._next(stays_s)
