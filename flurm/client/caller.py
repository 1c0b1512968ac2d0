"""The process that the user started, which is not this one if the command runs in a warm process.

A command in a warm process (`flurm.cli.warm`) can be abandoned at any time and run again in a fresh process, until it
writes to stdout or commits. `flurm.cli.warm.effects` commits it before any change. Its descriptors 0 to 2 are not the
caller's, but the streams in `sys` are. In a fresh process, these functions do nothing special.
"""

import os

from flurm.util.deferred_imports import load_deferred_modules
from flurm.util.output_errors import write_all


class Caller:
    """The process that the user started. This base class stands for the current one."""

    @property
    def may_run_again(self) -> bool:
        """Whether the command could still be abandoned and run again."""
        return False

    def process_id(self) -> int:
        return os.getpid()

    def session_id(self) -> int:
        return os.getsid(0)

    def is_terminal(self, fd: int) -> bool:
        return os.isatty(fd)

    def write(self, fd: int, data: bytes) -> None:
        write_all(fd, data)

    def begin_input(self) -> None:
        pass

    def commit(self) -> None:
        pass

    def receive_interrupts(self) -> None:
        pass

    def require_own_process(self) -> None:
        pass


current = Caller()


def process_id() -> int:
    """Return the caller's PID."""
    return current.process_id()


def session_id() -> int:
    """Return the ID of the caller's session."""
    return current.session_id()


def is_terminal(fd: int) -> bool:
    """Return whether one of the caller's standard streams is a terminal."""
    return current.is_terminal(fd)


def write(fd: int, data: bytes) -> None:
    """Write to the caller's stdout or stderr, bypassing `sys.stdout` and `sys.stderr`. Raises OSError."""
    current.write(fd, data)


def begin_input() -> None:
    """Announce that srun is about to read descriptor 0."""
    current.begin_input()


def commit() -> None:
    """Make sure that the command will not be run again."""
    current.commit()


def receive_interrupts() -> None:
    """Make Ctrl-C raise KeyboardInterrupt. Otherwise it kills a warm process's command at once."""
    current.receive_interrupts()


def require_own_process() -> None:
    """Run the command again in a fresh process, unless this is one or the command has committed.

    Call this before a prompt, a site's code, or anything that leaves state in the process.
    """
    current.require_own_process()


def prepare_long_wait() -> None:
    """Prepare for a wait that would occupy a warm process, and that may outlast the installed release."""
    require_own_process()
    load_deferred_modules()
