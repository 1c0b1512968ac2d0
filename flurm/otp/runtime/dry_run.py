"""Dry runs in a forked copy of this process, which reports the result and exits.

The fork has all of the parent's memory but only the calling thread, so nothing else runs in it. It closes inherited
files and sockets, so it can neither write to them nor keep them open.
"""

import gc
import os
import signal
from collections.abc import Callable

TIMEOUT_S = 30
_MAX_ERROR_BYTES = 60_000
"""This fits in a pipe's buffer without a reader."""


def try_in_fork(work: Callable[[], None]) -> str:
    """Run `work` in a forked process. Return its error message, or an empty string on success."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        _run_child(work, writer)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        error_text = pipe.read().decode(errors="replace")
    _, status = os.waitpid(pid, 0)
    if os.WIFSIGNALED(status):
        return f"the dry run crashed or did not finish within {TIMEOUT_S} s"
    return error_text


def _run_child(work: Callable[[], None], writer: int) -> None:
    """Run `work` in the forked child, write any error message to `writer`, and exit."""
    try:
        for signum in (signal.SIGALRM, signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(signum, signal.SIG_DFL)
        signal.alarm(TIMEOUT_S)
        gc.disable()  # A collection could finalize objects that only appear unreferenced in the fork.
        _close_inherited_fds(writer)
        work()
    except BaseException as error:
        text = str(error) or type(error).__name__
        os.write(writer, text.encode(errors="replace")[:_MAX_ERROR_BYTES])
    finally:
        os._exit(0)


def _close_inherited_fds(keep_fd: int) -> None:
    """Redirect the standard streams to /dev/null and close all other descriptors except `keep_fd`."""
    null = os.open(os.devnull, os.O_RDWR)
    for fd in (0, 1, 2):
        os.dup2(null, fd)
    os.closerange(3, keep_fd)
    os.closerange(keep_fd + 1, os.sysconf("SC_OPEN_MAX"))
