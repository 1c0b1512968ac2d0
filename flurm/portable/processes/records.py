"""What is told of a process."""

from __future__ import annotations

from typing import NamedTuple


class Facts(NamedTuple):
    """Where it stands. `start` tells it from others that have had its number; one that `has_ended` is a zombie."""

    parent: int
    group: int
    session: int
    start: int
    has_ended: bool


class Use(NamedTuple):
    """What it uses, with the time and faults of the children that it has waited for; memory in bytes."""

    cpu_ms: int
    memory: int
    virtual_memory: int
    faults: int
    peak_memory: int
