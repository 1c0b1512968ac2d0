"""Job references in API arguments: a job ID, an ID string, a `Job` or a `JobInfo`."""

import re
from collections.abc import Iterable
from typing import Any, Protocol

from protocol.job_ids import JOB_ID_PATTERN

__all__ = ["JobRef", "as_iterable", "parse_job_ref"]


class _HasJobId(Protocol):
    """An object with a job ID: a `flurm.Job`, a `flurm.aio.Job` or a `JobInfo`."""

    @property
    def id(self) -> int:
        """The job ID. For an array task, this is the ID of the array."""
        ...

    @property
    def task_id(self) -> int | None:
        """The array index, or None if the object does not refer to a single array task."""
        ...


JobRef = _HasJobId | int | str


def parse_job_ref(ref: JobRef) -> tuple[int, int | None]:
    """Return `(job ID, array task ID or None)` for a job reference. Raises ValueError."""
    if not (match := re.fullmatch(rf"({JOB_ID_PATTERN})(?:_([0-9]{{1,9}}))?", str(ref).strip())):
        raise ValueError(f"invalid job ID {ref!r}; expected an ID such as 12 or '12_3'")
    return int(match[1]), None if match[2] is None else int(match[2])


def as_iterable(value: JobRef | Iterable[JobRef]) -> Iterable[Any]:
    """Return an iterable unchanged, or wrap a single value (including a string) in a list."""
    return value if isinstance(value, Iterable) and not isinstance(value, str | bytes) else [value]
