"""Trying something out without doing it: a copy of this process does it, tells how it went, and is gone.

The copy is a fork. It has all that is in memory, and of the threads only the one that tries, so nothing else goes on in
it. It has no file or socket of ours: it can neither write to one nor keep it open.
"""

from __future__ import annotations

import gc
import os
import signal
from collections.abc import Callable

LIMIT_S = 30
_MOST_TOLD = 60_000
"""Bytes that a pipe takes without a reader."""


def rehearse(work: Callable[[], None]) -> str:
    """What `work` fails with, as text; empty where it would succeed."""
    reader, writer = os.pipe()
    copy = os.fork()
    if copy == 0:
        _perform(work, writer)
    os.close(writer)
    with os.fdopen(reader, "rb") as telling:
        told = telling.read().decode(errors="replace")
    _, status = os.waitpid(copy, 0)
    if os.WIFSIGNALED(status):
        return f"the dry run crashed or did not finish within {LIMIT_S} s"
    return told


def _perform(work: Callable[[], None], writer: int) -> None:
    """The life of the copy; does not return."""
    try:
        for number in (signal.SIGALRM, signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_DFL)
        signal.alarm(LIMIT_S)
        gc.disable()  # else it might end what only seems to be without an owner here
        _let_go(writer)
        work()
    except BaseException as error:
        text = str(error) or type(error).__name__
        os.write(writer, text.encode(errors="replace")[:_MOST_TOLD])
    finally:
        os._exit(0)


def _let_go(kept: int) -> None:
    """Close all files but `kept`; input, output and error output are /dev/null."""
    null = os.open(os.devnull, os.O_RDWR)
    for standard in (0, 1, 2):
        os.dup2(null, standard)
    os.closerange(3, kept)
    os.closerange(kept + 1, os.sysconf("SC_OPEN_MAX"))
