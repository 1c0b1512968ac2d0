"""The CPU time that a thread has caused, including what another process has spent on its behalf."""

import threading
import time


class _Delegated(threading.local):
    """The CPU seconds that other processes have used for the calling thread."""

    total_s = 0.0


_delegated = _Delegated()


def charge_delegated(cpu_s: float) -> None:
    """Charge the calling thread for CPU time that another process has used."""
    _delegated.total_s += cpu_s


def work_time_s() -> float:
    """Return the calling thread's CPU time plus what it has been charged. Only differences have a meaning."""
    return time.thread_time() + _delegated.total_s
