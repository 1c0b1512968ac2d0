"""The jobs that another is to start after. A controller takes one that it has forgotten for one that has completed."""

from __future__ import annotations

from collections.abc import Iterable

from flurm.api.errors import Error, JobFailed, NoSuchJob, Unreachable, asking
from flurm.api.handle import Job
from flurm.api.names import Named, number_of
from flurm.api.records import JobInfo
from flurm.client import following
from flurm.client.connection import Controller

__all__ = ["check_forgotten"]


def check_forgotten(earlier: Iterable[Named], controller: Controller) -> list[Job]:
    """Those of which nobody knows.

    Raises JobFailed for one that the controller no longer has, and that has failed; Unreachable.
    """
    unknown = []
    for named in earlier:
        held = getattr(named, "blocking", named)
        job = held if isinstance(held, Job) else Job(controller, *number_of(named))
        if not _is_forgotten(job, controller):
            continue
        if (info := _remembered(job)) is None:
            unknown.append(job)
        elif info.exit_code:
            raise JobFailed(f"dependency job {info} ({info.name}) is {info.state}, so the new job cannot run", info)
    return unknown


def _is_forgotten(job: Job, controller: Controller) -> bool:
    try:
        with asking(controller, job):
            following.records_of(str(job), controller)
    except NoSuchJob:
        return True
    return False


def _remembered(job: Job) -> JobInfo | None:
    """How it was seen to end, or what the history has; None where neither tells."""
    try:
        return job.info()
    except Unreachable:
        raise
    except Error:
        return None
