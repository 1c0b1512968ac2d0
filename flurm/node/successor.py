"""What a step answers a slurmd that was started in its flurmd's place.

Nobody would report the step's end there, so it says that it does not run, and the controller takes its job for lost.
slurmd is then told to end the job, and asks every step in the spool. That order is obeyed, and slurmd is kept waiting
until the step is gone: the job's next run must not meet this one. Standard library only.
"""

from __future__ import annotations

import signal
from collections.abc import Callable

from flurm.node.control import Obey
from flurm.node.step_socket import Served, Who
from protocol.step_socket import Ask, numbers

__all__ = ["questions_of_slurmd"]

_NOT_RUNNING, _RUNNING = 0, 2
_TERM_KILL, _ABORT = 991, 997
_LONGEST_GRACE_S = 600.0
"""slurmd says itself when KillWait is over."""
_GRACES_S = {signal.SIGTERM: _LONGEST_GRACE_S, _TERM_KILL: _LONGEST_GRACE_S, signal.SIGKILL: 0.0, _ABORT: 0.0}
"""By the signals that end a step. Others are of no use to one that is lost."""


def questions_of_slurmd(obey: Obey, is_ending: Callable[[], bool]) -> dict[int, Served]:
    """The rows for a step's socket; `obey` takes orders as a flurmd gives them."""

    def signalled(number: int) -> bytes:
        if number in _GRACES_S:
            obey({"do": "terminate", "grace_s": _GRACES_S[number], "reason": ""})
        return numbers(0, 0)

    return {
        Ask.STATE: Served(Who.ROOT, lambda: numbers(_RUNNING if is_ending() else _NOT_RUNNING)),
        Ask.SIGNAL: Served(Who.ROOT, signalled, takes_number=True, is_last=True),
        Ask.TERMINATE: Served(Who.ROOT, lambda: signalled(signal.SIGKILL)),
    }
