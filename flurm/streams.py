"""A program whose output cannot be written, to a full disk or to a pipe that nobody reads, ends as any other tool.

Python keeps what it could not write, tries once more when it ends, and then complains in its own words: status 120.
A pipe that is only full, or empty, is waited for, also where somebody sets it not to block, as programs in Node.js do.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from collections.abc import Callable
from typing import Any, TextIO

from flurm.os_errors import told

__all__ = ["BROKEN_PIPE", "INTERRUPTED", "is_stuck", "to_the_end", "told_of_output", "write_all"]

BROKEN_PIPE = 128 + 13
"""Exit status of a program that SIGPIPE has ended."""
INTERRUPTED = 128 + 2
"""The same for Ctrl-C."""


def to_the_end(program: Callable[[], int]) -> int:
    """Run a program, and write what it has left; its exit status. One that fails has said why."""
    sys.stdin = _patient(sys.stdin, sys.__stdin__)
    sys.stdout, sys.stderr = _patient(sys.stdout, sys.__stdout__), _patient(sys.stderr, sys.__stderr__)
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


def write_all(handle: int, data: bytes) -> None:
    """Write without a buffer, however long it takes. Raises OSError."""
    left = memoryview(data)
    while left:
        try:
            left = left[os.write(handle, left) :]
        except BlockingIOError:
            _await(handle, is_input=False)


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


def _patient(stream: TextIO, first: TextIO | None) -> TextIO:
    """Python would drop what does not fit, and take a pause in the input for its end.

    The flag has to stay, and may be set at any time: it is that of all who share the pipe.
    """
    if stream is not first or not isinstance(stream, io.TextIOWrapper) or stream.closed or stream.seekable():
        return stream
    file = _PatientFile(stream.fileno(), is_input=stream.readable())
    buffered: Any = (
        io.BufferedReader(file) if file.readable() else file if stream.write_through else io.BufferedWriter(file)
    )
    return io.TextIOWrapper(buffered, stream.encoding, stream.errors, "\n", stream.line_buffering, stream.write_through)


class _PatientFile(io.RawIOBase):
    def __init__(self, handle: int, *, is_input: bool) -> None:
        self.name, self._is_input = handle, is_input

    def fileno(self) -> int:
        return self.name

    def isatty(self) -> bool:
        return os.isatty(self.name)

    def readable(self) -> bool:
        return self._is_input

    def writable(self) -> bool:
        return not self._is_input

    def readinto(self, buffer: Any) -> int:
        while True:
            try:
                return os.readv(self.name, [buffer])
            except BlockingIOError:
                _await(self.name, is_input=True)

    def write(self, data: Any) -> int:
        write_all(self.name, data)
        return len(data)


def _await(handle: int, *, is_input: bool) -> None:
    import select

    select.select([handle] if is_input else [], [] if is_input else [handle], [])
