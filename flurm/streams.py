"""A program whose output cannot be written, to a full disk or to a pipe that nobody reads, ends as any other tool.

Python keeps what it could not write, tries once more when it ends, and then complains in its own words: status 120.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable
from typing import TextIO

from flurm.os_errors import told

__all__ = ["BROKEN_PIPE", "INTERRUPTED", "is_stuck", "to_the_end", "told_of_output"]

BROKEN_PIPE = 128 + 13
"""Exit status of a program that SIGPIPE has ended."""
INTERRUPTED = 128 + 2
"""The same for Ctrl-C."""


def to_the_end(program: Callable[[], int]) -> int:
    """Run a program, and write what it has left; its exit status. One that fails has said why."""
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
