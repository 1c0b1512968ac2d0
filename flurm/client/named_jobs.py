"""The job that a command's argument means. An ID is itself, and a name is the caller's latest job of that name."""

import re
from collections.abc import Callable

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from protocol.messages import JobInfo

MAX_CANDIDATES, MAX_LISTED = 20, 5
_ID = re.compile(r"\s*(?:\+?[0-9][0-9_+.,:%*\s-]*(?:\[.*)?)?", re.DOTALL)
"""An ID, or a mistyped one whose error its parser can explain."""


class JobNameError(CommandError):
    """A name means none of the caller's jobs, or could mean several."""


def is_name(text: str) -> bool:
    """Return whether an argument is a job's name."""
    return not _ID.fullmatch(text)


def find_job(text: str, controller: ControllerClient) -> str:
    """Return the ID of the job that an argument means. Raises CommandError or RpcError."""
    return _find(text, controller, lambda job: False)


def find_job_to_stop(text: str, controller: ControllerClient) -> str:
    """Return the same as `find_job`, but refuse a name that an earlier job has too, unless that has ended."""
    return _find(text, controller, lambda job: not jobs.is_finished(job))


def find_job_to_delete(text: str, controller: ControllerClient) -> str:
    """Return the same as `find_job`, but refuse a name that any earlier job has too."""
    return _find(text, controller, lambda job: True)


def _find(text: str, controller: ControllerClient, could_be_meant: Callable[[JobInfo], bool]) -> str:
    if not is_name(text):
        return text
    from flurm.client.history.recent import search_jobs, select_last  # Slow to import.

    current = job_monitor.fetch_all_jobs(controller, controller.uid)
    known = {*map(_id_of, current)}
    history = search_jobs(controller, controller.uid, 1, select_last(MAX_CANDIDATES), jobname_list=[text])
    named = [job for job in (*current, *(job for job in history if _id_of(job) not in known)) if job.name == text]
    if not named:
        raise JobNameError(f"you have no job named {text[:80]!r}; `flurm history` lists your jobs")
    latest = max(map(_id_of, named))
    if others := sorted({_id_of(job) for job in named if could_be_meant(job)} - {latest}):
        listed = ", ".join(map(str, [*others, latest][-MAX_LISTED:]))
        raise JobNameError(
            f"several of your jobs are named {text!r}, such as {listed}; give the ID of the one you mean"
        )
    return str(latest)


def _id_of(job: JobInfo) -> int:
    return job.array_job_id or job.het_job_id or job.job_id
