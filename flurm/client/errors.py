"""Exceptions of the client commands: failed RPCs, fatal command errors and missing configuration."""

import errno
import os
from collections.abc import Callable
from functools import wraps

from protocol.errno import Errno, errno_text

STANDBY_ERRORS = (Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)
"""Errors meaning that another controller is the active leader and that the request had no effect."""


class RpcError(Exception):
    """The controller returned a Slurm error code or did not respond.

    `display_code` selects the text of a different code. Callers can thus treat a timeout as a connection failure while
    users still see it as a timeout.
    """

    def __init__(self, number: int, text: str | None = None, *, display_code: int = 0) -> None:
        """Create the error for Slurm error code `number`, keeping any extra `text` as `message`.

        The exception prints as Slurm's standard text for `display_code`, or for `number` if that is 0.
        """
        self.number = number
        self.message = text
        self.may_have_executed = False
        """Whether a controller received the request but did not respond."""
        is_name_conflict = text and number == Errno.ESLURMD_UID_NOT_FOUND  # The standard text names neither user.
        super().__init__(text if is_name_conflict else errno_text(display_code or number))

    @property
    def unreachable(self) -> bool:
        """Whether no controller responded."""
        return self.number == Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR

    @property
    def is_busy(self) -> bool:
        """Whether the controller asked the client to retry later."""
        return self.number in (errno.EAGAIN, Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF)

    @property
    def is_transient(self) -> bool:
        """Whether the controllers are unreachable, busy or in standby, so that a retry may succeed."""
        return self.unreachable or self.is_busy or self.number in STANDBY_ERRORS


class CommandError(Exception):
    """A fatal error whose text is printed to stderr unchanged before the command exits with `status`."""

    def __init__(self, text: str, status: int = 1) -> None:
        """Store the complete `text` to print to stderr and the command's exit `status`."""
        super().__init__(text)
        self.status = status


class NotConfiguredError(Exception):
    """The configuration or key is missing. The message explains how to fix it."""


def exit_status_overrides[**P](command: Callable[P, int]) -> Callable[P, int]:
    """Apply SLURM_EXIT_ERROR or SLURM_EXIT_IMMEDIATE to a CommandError that the decorated function raises.

    They let a caller distinguish a failure of the command, or a lack of free resources, from a failure of the user's
    program.
    """

    @wraps(command)
    def run(*args: P.args, **kwargs: P.kwargs) -> int:
        try:
            return command(*args, **kwargs)
        except CommandError as error:
            is_busy = isinstance(error.__cause__, RpcError) and error.__cause__.number == Errno.ESLURM_NODES_BUSY
            override = os.environ.get("SLURM_EXIT_IMMEDIATE" if is_busy else "SLURM_EXIT_ERROR", "")
            if override.isdecimal() and 0 < int(override[:4]) < 256 and error.status in (1, 255):
                error.status = int(override)
            raise

    return run
