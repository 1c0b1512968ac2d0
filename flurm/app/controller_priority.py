"""Protects a controller from the jobs on its own host, which must not delay its heartbeats or get it killed.

Under systemd, the unit also has a CPU weight and protected memory. Without root, nothing changes.
"""

import contextlib
import os
from pathlib import Path

NICE = -10
OOM_SCORE = -900
"""Not -1000, so that the kernel can still end a controller that leaks, or one of its helper processes."""


def protect() -> None:
    """Raise this process's priority. Call it before any thread starts, because each one has its own."""
    _set(os.getpid(), NICE, OOM_SCORE)


def reset(pid: int) -> None:
    """Take the protection from a process that has inherited it, such as a node daemon, whose jobs must not have it."""
    if os.getpriority(os.PRIO_PROCESS, 0) == NICE:
        _set(pid, 0, 0)


def _set(pid: int, nice: int, oom_score: int) -> None:
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, pid, nice)
        Path(f"/proc/{pid}/oom_score_adj").write_text(str(oom_score))
