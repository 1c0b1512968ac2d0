"""Signalling by PID, for systems without pidfds."""

import os
from collections.abc import Callable


def send_signal(pid: int, signum: int, is_target: Callable[[], bool]) -> bool:
    """Signal a PID right after `is_target()` confirms it, and return whether the signal was sent.

    Raises PermissionError.
    """
    if pid <= 0 or not is_target():
        return False
    try:
        os.kill(pid, signum)
    except ProcessLookupError:
        return False
    return True
