"""A file that hangs as on a lost file server, without root: whoever opens or executes it waits for a lease."""

import contextlib
import fcntl
import signal
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def hanging_program(path: Path) -> Iterator[str]:
    """The path of a program that cannot be loaded meanwhile, or for 45 s."""
    path.write_text("#!/bin/sh\n")
    path.chmod(0o755)
    with path.open() as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # which is ignored
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield str(path)
