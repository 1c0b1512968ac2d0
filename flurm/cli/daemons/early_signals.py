"""Deferral of signals that arrive before a daemon has installed its handlers.

Loading the code and configuration takes seconds, and scripts often send a reload signal right after a start. That would
silently kill the process, so such signals are recorded and handled later. They are not blocked or ignored, because jobs
and child programs would inherit that. This module imports nothing else from FLURM.
"""

import signal

NOOP_SIGNALS = (signal.SIGUSR1, signal.SIGALRM, signal.SIGXCPU)
"""Signals that slurmctld catches and discards."""

_pending: set[int] = set()


def defer_signals() -> None:
    """Record reload signals that arrive during daemon startup, so that they cannot kill it.

    This covers SIGHUP and SIGUSR2, and also SIGUSR1, SIGALRM and SIGXCPU, which slurmctld discards.
    """
    for signum in (signal.SIGHUP, signal.SIGUSR2, *NOOP_SIGNALS):
        signal.signal(signum, lambda number, _: _pending.add(number))


def take_pending_signal(number: int) -> bool:
    """Return whether a signal arrived before the daemon installed its handler, and forget it."""
    if number not in _pending:
        return False
    _pending.remove(number)
    return True
