"""Decoding of wait(2) statuses.

Clients and nodes also send error numbers in place of a status, so any integer must be accepted.
"""

import os
import signal

FAILURE_STATUS = 1 << 8
"""The status of a failed job whose script reported none. `sbatch --wait` checks only the status."""


def split_wait_status(status: int) -> tuple[int, int]:
    """Return the (exit code, signal number) of a wait status."""
    status &= 0xFFFF
    return (0, os.WTERMSIG(status)) if os.WIFSIGNALED(status) else (os.WEXITSTATUS(status), 0)


def describe_signal(number: int) -> str:
    """Return the description of a signal, such as `Killed`."""
    return (signal.strsignal(number) if 0 < number < signal.NSIG else None) or f"Unknown signal {number}"
