"""Checks of the `after=` dependencies of a new job.

A controller treats a dependency on a purged job as satisfied, even if that job failed.
"""

from collections.abc import Iterable

from flurm.api.errors import Error, JobFailed, NoSuchJob, Unreachable, translate_errors
from flurm.api.handle import Job
from flurm.api.job_refs import JobRef, parse_job_ref
from flurm.api.records import JobInfo
from flurm.client import job_monitor
from flurm.client.connection import ControllerClient

__all__ = ["check_purged_dependencies"]


def check_purged_dependencies(dependencies: Iterable[JobRef], controller: ControllerClient) -> list[Job]:
    """Check dependencies that the controller has purged, and return those with no known outcome.

    Raises JobFailed if a purged job is known to have failed, or Unreachable.
    """
    unknown = []
    for ref in dependencies:
        handle = getattr(ref, "blocking", ref)
        job = handle if isinstance(handle, Job) else Job(controller, *parse_job_ref(ref))
        if not _is_purged(job, controller):
            continue
        if (info := _last_known_info(job)) is None:
            unknown.append(job)
        elif info.exit_code:
            raise JobFailed(f"dependency job {info} ({info.name}) is {info.state}, so the new job cannot run", info)
    return unknown


def _is_purged(job: Job, controller: ControllerClient) -> bool:
    """Return whether the controller has no record of a job."""
    try:
        with translate_errors(controller, job):
            job_monitor.fetch_job_records(str(job), controller)
    except NoSuchJob:
        return True
    return False


def _last_known_info(job: Job) -> JobInfo | None:
    """Return a purged job's details from its handle or from accounting, or None if neither has them."""
    try:
        return job.info()
    except Unreachable:
        raise
    except Error:
        return None
