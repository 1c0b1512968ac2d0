"""How tasks have ended, in words and as an exit status."""

from __future__ import annotations

import os
from collections.abc import Iterable

from flurm.core.records.statuses import signal_text
from protocol.constants import Signal

__all__ = ["exit_status", "in_words", "worst"]


def worst(statuses: Iterable[int]) -> int:
    """The wait status that stands for all: lack of memory before a signal, that before the highest exit code."""
    return max(statuses, key=lambda each: (each == Signal.OOM, os.WIFSIGNALED(each & 0xFFFF), each), default=0)


def exit_status(wait_status: int) -> int:
    """As a shell would have it."""
    if wait_status == Signal.OOM or wait_status > 0xFFFF:
        return 1
    return 128 + os.WTERMSIG(wait_status) if os.WIFSIGNALED(wait_status) else os.WEXITSTATUS(wait_status)


def in_words(wait_status: int) -> str:
    """As srun says it."""
    if wait_status == Signal.OOM:
        return "Out Of Memory"
    if not os.WIFSIGNALED(wait_status & 0xFFFF):
        return f"Exited with exit code {exit_status(wait_status)}"
    return f"{signal_text(wait_status & 0x7F)}{' (core dumped)' if wait_status & 0x80 else ''}"
