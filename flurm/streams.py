"""A program whose output cannot be written, to a full disk or to a pipe that nobody reads, ends as any other tool.

Python keeps what it could not write, tries once more when it ends, and then complains in its own words: status 120.
A pipe that is only full is waited for, also where its maker has set it not to block, as programs in Node.js do.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from collections.abc import Callable
from typing import Any, TextIO

from flurm.os_errors import told

__all__ = ["BROKEN_PIPE", "INTERRUPTED", "is_stuck", "to_the_end", "told_of_output"]

BROKEN_PIPE = 128 + 13
"""Exit status of a program that SIGPIPE has ended."""
INTERRUPTED = 128 + 2
"""The same for Ctrl-C."""


def to_the_end(program: Callable[[], int]) -> int:
    """Run a program, and write what it has left; its exit status. One that fails has said why."""
    sys.stdout, sys.stderr = _patient(sys.stdout), _patient(sys.stderr)
    try:
        status = program()
        if not status and sys.stdout is not None:
            sys.stdout.flush()
    except OSError as error:
        if not is_stuck():
            raise
        status = BROKEN_PIPE if isinstance(error, BrokenPipeError) else 1
        if status != BROKEN_PIPE:
            with contextlib.suppress(OSError):
                print(f"Error: {told_of_output(error)}", file=sys.stderr)
    for stream in filter(_is_stuck, (sys.stdout, sys.stderr)):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
    return status


def told_of_output(error: OSError) -> str:
    """As `told`; where it is standard output that takes nothing, that is named: all else may have been done."""
    return f"standard output: {told(error)}" if error.filename is None and _is_stuck(sys.stdout) else told(error)


def is_stuck() -> bool:
    """Whether something has been printed that cannot be written."""
    return _is_stuck(sys.stdout) or _is_stuck(sys.stderr)


def _is_stuck(stream: TextIO | None) -> bool:
    try:
        if stream is not None and not stream.closed:
            stream.flush()
    except OSError:
        return True
    return False


def _patient(stream: TextIO) -> TextIO:
    """Python would drop what does not fit, or fail. The flag has to stay: it is that of all who share the pipe."""
    with contextlib.suppress(OSError, ValueError):  # it is closed, or no file
        if isinstance(stream, io.TextIOWrapper) and not os.get_blocking(stream.fileno()):
            file = _PatientFile(stream.fileno(), "w", closefd=False)
            is_prompt = stream.line_buffering or stream.write_through
            return io.TextIOWrapper(io.BufferedWriter(file), stream.encoding, stream.errors, line_buffering=is_prompt)
    return stream


class _PatientFile(io.FileIO):
    def write(self, data: Any) -> int:
        import select

        while True:
            with contextlib.suppress(BlockingIOError):
                return os.write(self.fileno(), data)
            select.select([], [self], [])
