"""Conversion of task wait statuses to exit statuses and messages."""

import os
from collections.abc import Iterable

from flurm.core.records.wait_status import describe_signal
from protocol.constants import Signal


def worst_status(statuses: Iterable[int]) -> int:
    """Return the most severe wait status: out of memory, then a signal, then the highest exit code."""
    return max(statuses, key=lambda status: (status == Signal.OOM, os.WIFSIGNALED(status & 0xFFFF), status), default=0)


def exit_status(wait_status: int) -> int:
    """Convert a wait status to a shell-style exit status."""
    if wait_status == Signal.OOM or wait_status > 0xFFFF:
        return 1
    return 128 + os.WTERMSIG(wait_status) if os.WIFSIGNALED(wait_status) else os.WEXITSTATUS(wait_status)


def describe_status(wait_status: int) -> str:
    """Describe a wait status in srun's wording."""
    if wait_status == Signal.OOM:
        return "Out Of Memory"
    if not os.WIFSIGNALED(wait_status & 0xFFFF):
        return f"Exited with exit code {exit_status(wait_status)}"
    return f"{describe_signal(wait_status & 0x7F)}{' (core dumped)' if wait_status & 0x80 else ''}"
