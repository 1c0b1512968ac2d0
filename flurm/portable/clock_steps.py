"""Keeps timed waits on time when the system clock is set back.

A Python that was built without `sem_clockwait`, as the portable builds are, turns the timeout of a lock, an event or a
queue into a time of day. If the clock is then set back by an hour, the wait lasts an hour longer. A signal makes Python
compute the remaining time again from the monotonic clock, so one thread watches the clock and signals the others.
"""

import contextlib
import functools
import os
import signal
import sysconfig
import threading
import time

from flurm.portable import IS_LINUX, syscalls
from flurm.util.supervised_threads import ServiceThread

CHECK_INTERVAL_S = 1.0
MIN_STEP_S = 0.1
_SIGNAL = signal.SIGWINCH
"""The daemons have no other use for it, and their children ignore it by default."""


@functools.cache
def guard_timed_waits() -> None:
    """From now on, let no step of the clock delay a wait by more than CHECK_INTERVAL_S. Call on the main thread."""
    if IS_LINUX and not sysconfig.get_config_var("HAVE_SEM_CLOCKWAIT"):
        signal.signal(_SIGNAL, lambda *_: None)
        signal.siginterrupt(_SIGNAL, False)  # Timed waits are interrupted even so, but most other system calls are not.
        ServiceThread("notices when the clock is set back", _watch_clock).start()


def _watch_clock() -> None:
    offset_s = time.time() - time.monotonic()
    while True:
        time.sleep(CHECK_INTERVAL_S)  # This always uses the monotonic clock.
        previous_s, offset_s = offset_s, time.time() - time.monotonic()
        if offset_s < previous_s - MIN_STEP_S:
            _interrupt_threads()


def _interrupt_threads() -> None:
    for thread in threading.enumerate():
        # `pthread_kill` could crash if the thread has just ended. Before version 2.30, glibc has no `tgkill`.
        with contextlib.suppress(ProcessLookupError, AttributeError):
            if thread.native_id is not None:
                syscalls.call_libc("tgkill", os.getpid(), thread.native_id, _SIGNAL)
