"""The job that a command's argument means. An ID is itself, and a name is the caller's latest job of that name."""

import re

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.extensions import ask
from flurm.client.parallel_queries import start_query
from flurm.slurm.sanitize import sanitize_text
from protocol.extensions import FindNamedJobs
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
    return str(max(_search(text, controller))) if is_name(text) else text


def find_job_to_stop(text: str, controller: ControllerClient) -> str:
    """Return the same as `find_job`, but refuse a name that an earlier job has too, unless that has ended."""
    return _find_only(text, controller, counts_finished=False) if is_name(text) else text


def find_job_to_delete(text: str, controller: ControllerClient) -> str:
    """Return the same as `find_job`, but refuse a name that any earlier job has too."""
    return _find_only(text, controller, counts_finished=True) if is_name(text) else text


def _find_only(name: str, controller: ControllerClient, *, counts_finished: bool) -> str:
    found = _search(name, controller)
    meant = sorted(
        {max(found), *(job_id for job_id, is_finished in found.items() if counts_finished or not is_finished)}
    )
    if len(meant) > 1:
        listed = ", ".join(map(str, meant[-MAX_LISTED:]))
        raise JobNameError(
            f"several of your jobs are named {name!r}, such as {listed}; give the ID of the one you mean"
        )
    return str(meant[0])


def _search(name: str, controller: ControllerClient) -> dict[int, bool]:
    """Return the IDs of the caller's last jobs of a name, each with whether it has ended."""
    from flurm.client.history.recent import search_jobs, select_last  # Slow to import.

    get_current = start_query(controller, lambda: _search_queue(name, controller))
    history = search_jobs(controller, controller.uid, 1, select_last(MAX_CANDIDATES), jobname_list=[name])
    if not (found := _summarize(history, name) | get_current()):
        raise JobNameError(f"you have no job named {name[:80]!r}; `flurm history` lists your jobs")
    return found


def _search_queue(name: str, controller: ControllerClient) -> dict[int, bool]:
    try:
        named = ask(controller.request, FindNamedJobs(sanitize_text(name)))
    except CommandError:  # slurmctld does not know the request.
        return _summarize(job_monitor.fetch_all_jobs(controller, controller.uid), name)
    return dict.fromkeys(named.finished, True) | dict.fromkeys(named.unfinished, False)


def _summarize(records: list[JobInfo], name: str) -> dict[int, bool]:
    named = [job for job in records if job.name == name]
    unfinished = {_id_of(job) for job in named if not jobs.is_finished(job)}
    return {job_id: job_id not in unfinished for job_id in map(_id_of, named)}


def _id_of(job: JobInfo) -> int:
    return job.array_job_id or job.het_job_id or job.job_id
