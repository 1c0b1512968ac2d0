"""What stands for a job where one is to be named."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Protocol

from protocol.job_ids import JOB_ID

__all__ = ["Named", "number_of", "several"]


class _Numbered(Protocol):
    """A `Job`, of asyncio too, or a `JobInfo`."""

    @property
    def id(self) -> int: ...

    @property
    def task_id(self) -> int | None: ...


Named = _Numbered | int | str


def number_of(named: Named) -> tuple[int, int | None]:
    """That of the job, and that of the task. Raises ValueError."""
    if not (found := re.fullmatch(rf"({JOB_ID})(?:_([0-9]{{1,9}}))?", str(named).strip())):
        raise ValueError(f"invalid job ID {named!r}; expected an ID such as 12 or '12_3'")
    return int(found[1]), None if found[2] is None else int(found[2])


def several(named: Named | Iterable[Named]) -> Iterable[Any]:
    """These, or this one."""
    return named if isinstance(named, Iterable) and not isinstance(named, str | bytes) else [named]
