"""The process that the user started, which is not this one if the command runs in a warm process.

A command in a warm process (`flurm.cli.warm`) can be abandoned at any time and run again in a fresh process, until it
writes to stdout or calls `commit`. In a fresh process, these functions do nothing special.
"""

import os

__all__ = ["Caller", "commit", "require_own_process", "session_id"]


class Caller:
    """The process that the user started. This base class stands for the current one."""

    def session_id(self) -> int:
        return os.getsid(0)

    def commit(self) -> None:
        pass

    def require_own_process(self) -> None:
        pass


current = Caller()


def session_id() -> int:
    """Return the ID of the caller's session."""
    return current.session_id()


def commit() -> None:
    """Make sure that the command will not be run again. Call this before anything that must not be repeated."""
    current.commit()


def require_own_process() -> None:
    """Run the command again in a fresh process, unless this is one or the command has committed.

    Call this before a long wait, a prompt, a site's code, or anything that leaves state in the process.
    """
    current.require_own_process()
