"""The socket that each step has in its node's spool, for scontrol, pam_slurm_adopt and slurmd.

The requests are listed in docs/internals/wire-protocol.md.

There are no frames and no credentials: numbers of four bytes, in the machine's own order. Who connects says his version
and hears one; then he asks, each time by a number. Standard library only.
"""

from __future__ import annotations

import enum
import re
import struct
from collections.abc import Sequence
from typing import NamedTuple

__all__ = ["FAILED", "NUMBER", "READING", "TASK", "Ask", "Task", "name_of", "numbers", "step_named", "tasks", "text"]

NUMBER, TASK, READING = struct.Struct("=I"), struct.Struct("=IIi?i"), struct.Struct("=7Q")
FAILED = 0xFFFFFFFF
"""-1."""


class Ask(enum.IntEnum):
    """What may be asked."""

    SIGNAL = 4
    """Its number follows, and more that differs from release to release."""
    STATE = 5
    TERMINATE = 12
    TASKS = 14
    PIDS = 15
    UID = 20
    ADOPT = 22
    """A number follows: the process."""
    DISPLAY = 23
    NAMESPACE = 26
    NAMESPACES = 28
    READING = 0x464C
    """FLURM's own: what the logins have used."""


class Task(NamedTuple):
    """One of the answer to TASKS."""

    local_id: int
    global_id: int
    pid: int
    has_ended: bool = False
    status: int = -1


def name_of(node: str, job_id: int, step_id: int) -> str:
    """A step's socket in the spool."""
    return f"{node}_{job_id}.{step_id}"


def step_named(name: str, node: str) -> tuple[int, int] | None:
    """The job and the step whose socket has that name; None for any other file."""
    found = re.fullmatch(rf"{re.escape(node)}_([0-9]+)\.([0-9]+)(\.[0-9]+)?", name)
    return (int(found[1]), int(found[2])) if found else None


def numbers(*values: int) -> bytes:
    """One after the other."""
    return struct.pack(f"={len(values)}I", *values)


def tasks(all_of_them: Sequence[Task]) -> bytes:
    """The answer to TASKS."""
    return numbers(len(all_of_them)) + b"".join(TASK.pack(*each) for each in all_of_them)


def text(value: str) -> bytes:
    """Its length with the zero at its end, and itself; of an empty one, 0."""
    data = value.encode() + b"\0" if value else b""
    return numbers(len(data)) + data
