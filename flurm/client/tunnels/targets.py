"""The job that a tunnel leads to."""

import contextlib
import re

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.slurm import state_names
from protocol import state_filters
from protocol.constants import JobState
from protocol.messages.job_info import JobInfo
from protocol.tunnels import IDLE_COMMENT

DEV_NAME = "dev"
"""The default name of the job of `flurm dev`."""


def find_running_job(name: str, controller: ControllerClient) -> JobInfo:
    """Return the user's job with an ID, or the latest with a name. Raises CommandError or RpcError."""
    job = (_find_by_id if re.fullmatch(r"[0-9]+([_+][0-9[].*)?", name) else _find_by_name)(name, controller)
    if job.user_id != controller.uid:
        raise CommandError(f"job {name} belongs to another user; only its owner can connect to a job")
    if jobs.base_state(job) != JobState.RUNNING:
        raise CommandError(describe_state(job, controller))
    return job


def _find_by_id(name: str, controller: ControllerClient) -> JobInfo:
    records = job_monitor.fetch_with_history(name, controller)
    if records[0].het_job_id:
        return min(records, key=lambda job: job.het_job_offset)
    if records[1:]:
        raise CommandError(f"job {name} is an array; name one of its tasks, as `flurm queue` lists them")
    return records[0]


def _find_by_name(name: str, controller: ControllerClient) -> JobInfo:
    """Prefer a running job. Case is ignored, because ssh converts host names to lower case."""

    def find(state_flags: int) -> list[JobInfo]:
        own = job_monitor.fetch_all_jobs(controller, controller.uid, state_flags)
        return [job for job in own if (job.name or "").lower() == name.lower()]

    if not (named := find(state_filters.flags_for([JobState.RUNNING])) or find(0)):
        advice = "`flurm dev` starts one" if name == DEV_NAME else "see `flurm queue`"
        earlier = "`flurm history` lists earlier jobs, and `flurm why JOB` says how one ended"
        raise CommandError(f"you have no current job named {name!r}; {advice}; {earlier}")
    return max(named, key=lambda job: (jobs.base_state(job) == JobState.RUNNING, job.job_id))


def describe_state(job: JobInfo, controller: ControllerClient) -> str:
    """Say why a job that is not running cannot be reached."""
    name, state = jobs.format_job_id(job), state_names.format_job_state(jobs.base_state(job))
    if jobs.is_pending(job):
        return f"job {name} is pending; `flurm why {name}` gives the reason"
    if reason := idle_reason(job, controller):
        return f"job {name} was ended by --idle: {reason}"
    if jobs.base_state(job) == JobState.SUSPENDED:
        return f"job {name} is suspended"
    return f"job {name} has ended as {state}; see `flurm why {name}`"


def idle_reason(job: JobInfo, controller: ControllerClient) -> str:
    """Return the evidence on which `flurm dev --idle` has ended a job, or ""."""
    if jobs.base_state(job) != JobState.COMPLETE or not job.batch_host:
        return ""
    if job.command is None and job.comment is None:  # The record may be from accounting, which has no comment.
        from flurm.client.purged_jobs import fetch_retained_records  # Slow to import.

        with contextlib.suppress(RpcError):
            job = next((item for item in fetch_retained_records(job.job_id, controller) if not item.array_job_id), job)
    comment = job.comment or ""
    return comment.removeprefix(IDLE_COMMENT).partition("; ")[0] if comment.startswith(IDLE_COMMENT) else ""
