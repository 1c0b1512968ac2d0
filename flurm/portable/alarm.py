"""An alarm that one thread waits for, and that others set and cancel without waking that thread."""

import os
import threading
import time
import weakref
from typing import Protocol

from flurm.portable import IS_LINUX


class Alarm(Protocol):
    """A one-shot timer on the monotonic clock. Outside Linux, it may ring although it was cancelled."""

    def set(self, delay_s: float) -> None:
        """Ring after a positive delay, instead of at any time that was set before."""

    def cancel(self) -> None:
        """Do not ring."""

    def wait(self) -> None:
        """Block until the alarm has rung."""


def create_alarm() -> Alarm:
    """Return an alarm that is not set."""
    return _KernelAlarm() if IS_LINUX else _EmulatedAlarm()


class _KernelAlarm:
    def __init__(self) -> None:
        self._fd = os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_CLOEXEC)
        weakref.finalize(self, os.close, self._fd).atexit = False

    def set(self, delay_s: float) -> None:
        os.timerfd_settime(self._fd, initial=delay_s)

    def cancel(self) -> None:
        os.timerfd_settime(self._fd, initial=0)

    def wait(self) -> None:
        os.read(self._fd, 8)


class _EmulatedAlarm:
    def __init__(self) -> None:
        self._is_set, self._delay_s = threading.Event(), 0.0

    def set(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._is_set.set()

    def cancel(self) -> None:
        """Do nothing, because the waiting thread has woken already."""

    def wait(self) -> None:
        self._is_set.wait()
        self._is_set.clear()
        time.sleep(self._delay_s)
