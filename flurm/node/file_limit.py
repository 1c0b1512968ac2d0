"""How many files a node daemon may have open, and how many what it starts for users.

The daemon has a connection to each step. A job that calls srun has two or three steps, so a node of 384 CPUs needs
more than the 1,024 files that a shell or systemd gives. Jobs are not to notice that: programs that use select(2) fail
with more. So the zygote, from which all of them descend, goes back to what the daemon was given. Standard library only.
"""

from __future__ import annotations

import contextlib
import functools
import resource

__all__ = ["as_given", "lift", "most_programs", "set_soft"]

ENOUGH = 1 << 17


@functools.cache
def as_given() -> int:
    """The soft limit before `lift`."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def lift() -> None:
    """Raises this process's soft limit to what the most crowded node needs, or to the hard limit."""
    if 0 <= as_given() < ENOUGH:
        set_soft(ENOUGH)


def most_programs() -> int:
    """How many prologs and epilogs may run at a time. Each takes four files as it begins, and half are for the rest."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return max(1, (ENOUGH if soft < 0 else soft) // 8)


def set_soft(wanted: int) -> None:
    """Sets the soft limit, as far as the hard one allows. It stays where the system refuses, as an old Mac may."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted if hard < 0 else min(wanted, hard), hard))
