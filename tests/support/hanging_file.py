"""Simulate a file on an unresponsive file server, without root.

A write lease blocks every process that opens or executes the file.
"""

import contextlib
import fcntl
import signal
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def hanging_program(path: Path) -> Iterator[str]:
    """Yield the path of a program whose exec blocks until the context exits, or for at most 45 s."""
    path.write_text("#!/bin/sh\n")
    path.chmod(0o755)
    with path.open() as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # SIGURG is ignored by default.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield str(path)
