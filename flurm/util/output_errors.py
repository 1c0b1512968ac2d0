"""Handling of full disks, broken pipes and non-blocking pipes on a command's standard streams.

If output cannot be written, the command exits like other Unix tools. Python would otherwise retry the write at exit,
print its own error and exit with status 120. A pipe that is merely full or empty is waited for, even if another process
has made it non-blocking, as Node.js programs do.
"""

import contextlib
import io
import os
import sys
from collections.abc import Callable
from typing import Any, TextIO

from flurm.util.os_errors import format_os_error

BROKEN_PIPE = 128 + 13
"""The exit status of a program that was killed by SIGPIPE."""
INTERRUPTED = 128 + 2
"""The exit status of a program that was interrupted by Ctrl-C."""


def run_and_flush(program: Callable[[], int]) -> int:
    """Run a command's main function, flush its output and return its exit status.

    A broken pipe gives BROKEN_PIPE, and another write error is printed and gives 1. A command that fails is assumed to
    have reported its own error.
    """
    sys.stdin = _make_blocking(sys.stdin, sys.__stdin__)
    sys.stdout, sys.stderr = _make_blocking(sys.stdout, sys.__stdout__), _make_blocking(sys.stderr, sys.__stderr__)
    try:
        status = program()
        if not status and sys.stdout is not None:
            sys.stdout.flush()
    except OSError as error:
        if not has_unwritable_output():
            raise
        status = BROKEN_PIPE if isinstance(error, BrokenPipeError) else 1
        if status != BROKEN_PIPE:
            with contextlib.suppress(OSError):
                print(f"Error: {format_output_error(error)}", file=sys.stderr)
    for stream in filter(_flush_fails, (sys.stdout, sys.stderr)):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
    return status


def write_all(fd: int, data: bytes | memoryview) -> None:
    """Write all data to a file descriptor, unbuffered, waiting as long as necessary. Raises OSError."""
    remaining = memoryview(data)
    while remaining:
        try:
            remaining = remaining[os.write(fd, remaining) :]
        except BlockingIOError:
            _wait_until_ready(fd, is_input=False)


def format_output_error(error: OSError) -> str:
    """Format an OSError, naming standard output if that is unwritable, as the rest may have succeeded."""
    return (
        f"standard output: {format_os_error(error)}"
        if error.filename is None and _flush_fails(sys.stdout)
        else format_os_error(error)
    )


def has_unwritable_output() -> bool:
    """Return whether stdout or stderr has buffered output that cannot be flushed."""
    return _flush_fails(sys.stdout) or _flush_fails(sys.stderr)


def _flush_fails(stream: TextIO | None) -> bool:
    """Flush a stream, and return whether that raised OSError."""
    try:
        if stream is not None and not stream.closed:
            stream.flush()
    except OSError:
        return True
    return False


def _make_blocking(stream: TextIO, original: TextIO | None) -> TextIO:
    """Wrap a standard stream so that it blocks even if O_NONBLOCK is set.

    Python would drop output that does not fit and treat a pause in the input as EOF. The flag cannot be cleared,
    because all users of the pipe share it and may set it at any time. A stream that is closed, seekable or no longer
    the interpreter's `original` (such as `sys.__stdout__`) is returned unchanged.
    """
    if stream is not original or not isinstance(stream, io.TextIOWrapper) or stream.closed or stream.seekable():
        return stream
    file = _BlockingFile(stream.fileno(), is_input=stream.readable())
    buffered: Any = (
        io.BufferedReader(file) if file.readable() else file if stream.write_through else io.BufferedWriter(file)
    )
    return io.TextIOWrapper(buffered, stream.encoding, stream.errors, "\n", stream.line_buffering, stream.write_through)


class _BlockingFile(io.RawIOBase):
    """A raw stream whose reads and writes block even on a non-blocking file descriptor."""

    def __init__(self, fd: int, *, is_input: bool) -> None:
        """Wrap `fd` for blocking reads if `is_input`, or else blocking writes, without taking ownership."""
        self.name, self._is_input = fd, is_input

    def fileno(self) -> int:
        return self.name

    def isatty(self) -> bool:
        return os.isatty(self.name)

    def readable(self) -> bool:
        return self._is_input

    def writable(self) -> bool:
        return not self._is_input

    def readinto(self, buffer: Any) -> int:
        """Read into `buffer`, waiting for data even with O_NONBLOCK; return the byte count, or 0 at EOF."""
        while True:
            try:
                return os.readv(self.name, [buffer])
            except BlockingIOError:
                _wait_until_ready(self.name, is_input=True)

    def write(self, data: Any) -> int:
        """Write all of `data`, waiting for space even with O_NONBLOCK, and return its length."""
        write_all(self.name, data)
        return len(data)


def _wait_until_ready(fd: int, *, is_input: bool) -> None:
    """Block until a file descriptor is readable (if `is_input`) or writable."""
    import select

    select.select([fd] if is_input else [], [] if is_input else [fd], [])
