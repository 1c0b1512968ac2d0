"""Signals that come before a daemon can act on them.

It takes seconds to load the code and to read the configuration, and scripts send a reload right after a start. Such a
signal would end the program without a word, so it is noted from the first moment, and obeyed once there is an action.
Nothing is blocked or ignored, which jobs and programs would inherit. This module loads nothing else.
"""

from __future__ import annotations

import signal

__all__ = ["WITHOUT_EFFECT", "has_come", "put_off"]

WITHOUT_EFFECT = (signal.SIGUSR1, signal.SIGALRM, signal.SIGXCPU)
"""Signals that slurmctld takes and does nothing about."""

_noted: set[int] = set()


def put_off() -> None:
    """Note the signals that are to end no daemon."""
    for each in (signal.SIGHUP, signal.SIGUSR2, *WITHOUT_EFFECT):
        signal.signal(each, lambda number, _: _noted.add(number))


def has_come(number: int) -> bool:
    """Whether that signal has been noted since this was last asked."""
    if number not in _noted:
        return False
    _noted.remove(number)
    return True
