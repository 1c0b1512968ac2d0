"""Which license a job gets that leaves a choice (`-L 'a|b'`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from flurm.core.places import licenses
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.sched.verdict import Verdict

T = TypeVar("T")


def choose_licenses(parts: list[Job], prepare: Callable[[list[Job]], T | Verdict]) -> tuple[list[Job], T] | Verdict:
    """The parts with the first choice of licenses that nothing keeps back, and what `prepare` makes of them.

    Where there is none, a license that will come free says more than a limit on another one.
    """
    if not any("|" in (job.spec.licenses or "") for job in parts):
        return found if isinstance(found := prepare(parts), Verdict) else (parts, found)
    verdicts = []
    for specs in licenses.ways(job.spec for job in parts):
        way = [job.with_(spec=spec) for job, spec in zip(parts, specs, strict=True)]
        if not isinstance(found := prepare(way), Verdict):
            return way, found
        verdicts.append(found)
    return min(verdicts, key=lambda each: each.reason is not Reason.LICENSES)
