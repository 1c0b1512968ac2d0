"""Background log writing, so that a blocked log loses lines instead of blocking the daemon.

A log can block on a terminal after Ctrl-S, an unread pipe or an unreachable file server. The logging thread waits
briefly for the writer thread, so a healthy log has each line before the daemon continues.
"""

import threading
from collections import deque
from collections.abc import Callable

import structlog

from flurm.util.threads import APPLICATION, background_thread

WRITE_TIMEOUT_S = 0.05
IDLE_TIMEOUT_S = 1.0
"""How long an idle writer thread is kept. When all CPUs are busy, a new thread waits much longer to run."""
MAX_QUEUED_CHARACTERS = 4_000_000
"""The queue limit for a blocked log. Further lines are counted and dropped."""

log = structlog.get_logger(__name__)


class BackgroundLogWriter:
    """A bounded queue of log lines that a background thread passes to `write` in order."""

    def __init__(self, write: Callable[[str], object]) -> None:
        """Create an empty queue of lines for `write`. The writer thread starts with the first line."""
        self._write = write
        self._changed = threading.Condition()
        self._lines: deque[str] = deque()
        self._characters = self._lost = 0
        self._writer: threading.Thread | None = None
        self._is_drained = True
        """Whether all queued lines have been written."""

    def enqueue(self, line: str) -> None:
        """Queue a line and wait briefly for it to be written, unless the writer is already behind."""
        with self._changed:
            if self._characters >= MAX_QUEUED_CHARACTERS:
                self._lost += 1
                return
            self._lines.append(line)
            self._characters += len(line)
            was_drained, self._is_drained = self._is_drained, False
            if not self._has_writer():
                self._writer = background_thread(
                    "writes log lines", lambda: self._drain(IDLE_TIMEOUT_S), owner=APPLICATION
                )
                try:
                    self._writer.start()
                except RuntimeError:  # No thread is available. The next line or `finish` writes this one.
                    return
            elif not was_drained:
                return
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._is_drained, WRITE_TIMEOUT_S)

    def finish(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for the queue to drain, or write it here if there is no writer thread."""
        with self._changed:
            if self._has_writer():
                self._changed.wait_for(lambda: self._is_drained, timeout_s)
                return
        self._drain(0)

    def _has_writer(self) -> bool:
        """Return whether the thread that writes the queued log lines is running."""
        return self._writer is not None and self._writer.is_alive()

    def _drain(self, idle_timeout_s: float) -> None:
        """Write queued lines until none arrives for `idle_timeout_s`."""
        while (line := self._next_line(idle_timeout_s)) is not None:
            self._write(line)

    def _next_line(self, idle_timeout_s: float) -> str | None:
        """Return the oldest queued line, or None if none arrives within `idle_timeout_s`.

        When the queue runs empty, log how many lines were dropped.
        """
        with self._changed:
            if not (self._lines or self._lost):
                self._is_drained = True
                self._changed.notify_all()
                if not self._changed.wait_for(lambda: self._lines, idle_timeout_s):
                    self._writer = None
                    return None
            if self._lines:
                self._characters -= len(self._lines[0])
                return self._lines.popleft()
            lost, self._lost = self._lost, 0
        log.error("log lines lost", lines=lost, reason="writes to the log were blocked for too long")
        return self._next_line(idle_timeout_s)
