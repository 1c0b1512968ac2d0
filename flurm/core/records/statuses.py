"""How a process has ended, as wait(2) tells it. Clients and nodes send error numbers in its place too, so any number
has to be read."""

import os
import signal

__all__ = ["NO_SUCCESS", "exit_parts", "signal_text"]

NO_SUCCESS = 1 << 8
"""The wait status of a job that has failed where no script tells one: `sbatch --wait` goes by nothing else."""


def exit_parts(status: int) -> tuple[int, int]:
    """The exit code and the signal."""
    status &= 0xFFFF
    return (0, os.WTERMSIG(status)) if os.WIFSIGNALED(status) else (os.WEXITSTATUS(status), 0)


def signal_text(number: int) -> str:
    """Such as `Killed`."""
    return (signal.strsignal(number) if 0 < number < signal.NSIG else None) or f"Unknown signal {number}"
