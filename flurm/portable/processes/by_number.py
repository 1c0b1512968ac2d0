"""Signals where the kernel gives no handle on a process."""

import os
from collections.abc import Callable


def signal_one(pid: int, signum: int, is_meant: Callable[[], bool]) -> bool:
    """By its number, the moment after `is_meant` has said so. Raises PermissionError."""
    if pid <= 0 or not is_meant():
        return False
    try:
        os.kill(pid, signum)
    except ProcessLookupError:
        return False
    return True
