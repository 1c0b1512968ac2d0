"""The progress of a long transfer on stderr."""

import sys
import time
from collections.abc import Callable

from protocol.sizes import format_size

LOG_INTERVAL_S, TERMINAL_INTERVAL_S = 5.0, 0.1


class ProgressLine:
    """A line that a terminal updates in place, or else an occasional message."""

    def __init__(self, activity: str, log: Callable[[str], object]) -> None:
        """Prepare to report on an activity such as "uploading". Without a terminal, `log` gets the messages."""
        self._activity, self._log, self._is_shown = activity, log, False
        self._is_terminal = sys.stderr is not None and sys.stderr.isatty()
        self._due_s = 0.0 if self._is_terminal else time.monotonic() + LOG_INTERVAL_S

    def show(self, done: int, total: int) -> None:
        """Report that so many bytes are done."""
        if (now_s := time.monotonic()) < self._due_s:
            return
        done = min(done, total)
        text = f"{self._activity}: {format_size(done)} of {format_size(total)} ({100 * done // max(total, 1)}%)"
        if self._is_terminal:
            print(f"\rflurm: {text}\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_shown, self._due_s = True, now_s + TERMINAL_INTERVAL_S
        else:
            self._log(text)
            self._due_s = now_s + LOG_INTERVAL_S

    def close(self) -> None:
        """Remove the line from the terminal."""
        if self._is_shown:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_shown = False
