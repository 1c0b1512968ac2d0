"""What can go wrong for a command: the request was refused, nobody answered, or this machine is not set up."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

from protocol.errno import Errno, errno_text

__all__ = ["STANDBY", "CommandError", "NotSetUp", "Refused", "with_exit_variables"]

STANDBY = (Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)
"""Another controller is in charge, and nothing has come of the request."""


class Refused(Exception):
    """The controller's answer is an error number; also used where there was no answer at all.

    To programs one that is late is one that is away; for people it is `worded_as` another number.
    """

    def __init__(self, number: int, text: str | None = None, *, worded_as: int = 0) -> None:
        self.number = number
        self.message = text
        self.may_be_done = False
        """Whether a controller took the request and gave no answer."""
        super().__init__(errno_text(worded_as or number))

    @property
    def unreachable(self) -> bool:
        """Whether no controller answered."""
        return self.number == Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR

    @property
    def is_busy(self) -> bool:
        """Whether a controller has said to come again."""
        return self.number in (errno.EAGAIN, Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF)

    @property
    def passes(self) -> bool:
        """Whether the controllers are away or busy, so that the same may be asked again."""
        return self.unreachable or self.is_busy or self.number in STANDBY


class CommandError(Exception):
    """The command ends here: the text goes to stderr as it is, the status is its exit status."""

    def __init__(self, text: str, status: int = 1) -> None:
        super().__init__(text)
        self.status = status


class NotSetUp(Exception):
    """Configuration or key is missing; the text says what to do about it."""


@contextmanager
def with_exit_variables() -> Iterator[None]:
    """SLURM_EXIT_ERROR lets a caller tell a failure of the command from one of what it runs, and SLURM_EXIT_IMMEDIATE
    one for want of room from both."""
    try:
        yield
    except CommandError as error:
        is_busy = isinstance(error.__cause__, Refused) and error.__cause__.number == Errno.ESLURM_NODES_BUSY
        wanted = os.environ.get("SLURM_EXIT_IMMEDIATE" if is_busy else "SLURM_EXIT_ERROR", "")
        if wanted.isdecimal() and 0 < int(wanted[:4]) < 256 and error.status in (1, 255):
            error.status = int(wanted)
        raise
