"""Records that describe a process."""

from typing import NamedTuple


class ProcessInfo(NamedTuple):
    """A process's parent, group, session and start time.

    `start` distinguishes processes with the same PID, and `has_ended` marks a zombie.
    """

    parent: int
    group: int
    session: int
    start: int
    has_ended: bool
    is_stopped: bool = False


class ProcessUsage(NamedTuple):
    """A process's resource usage. CPU time and faults include reaped children, and memory is in bytes."""

    cpu_ms: int
    memory: int
    virtual_memory: int
    faults: int
    peak_memory: int


class Dispositions(NamedTuple):
    """The numbers of the signals that a process catches, and of those that it ignores."""

    caught: frozenset[int] = frozenset()
    ignored: frozenset[int] = frozenset()

    def survives(self, signum: int) -> bool:
        """Return whether the process does not simply die of a signal that is fatal by default."""
        return signum in self.caught or signum in self.ignored
