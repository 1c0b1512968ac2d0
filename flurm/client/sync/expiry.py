"""The directory of a job with a code snapshot, and its expiry if `job_directory_days` is set, for `flurm show`."""

from collections.abc import Iterable

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import format_time
from protocol.job_directory import find_job_directory
from protocol.messages.job_info import JobInfo


def directory_of(job: JobInfo) -> str | None:
    """Return the directory of a job with a snapshot once it has started, otherwise None."""
    return find_job_directory(job.work_dir or "", jobs.format_job_id(job))


def describe_directories(records: Iterable[JobInfo], controller: ControllerClient) -> dict[int, str]:
    """Return a line in the style of scontrol for each job that has a directory, by job ID."""
    with_directory = [job for job in records if directory_of(job)]
    keep_s = _fetch_keep_s(controller) if with_directory else None
    return {
        job.job_id: f"JobDir={directory_of(job)} JobDirExpires={_format_expiry(job, keep_s)}" for job in with_directory
    }


def _fetch_keep_s(controller: ControllerClient) -> int | None:
    from flurm.client.sync.upload import fetch_limits  # Other jobs need no gateway.
    from flurm.net.gateway_client import GatewayError

    try:
        return fetch_limits(controller.gateway()).job_directory_s
    except CommandError, GatewayError, RpcError:
        return None


def _format_expiry(job: JobInfo, keep_s: int | None) -> str:
    if not keep_s:
        return "Unknown" if keep_s is None else "Never"
    return format_time(job.end_time + keep_s) if jobs.is_finished(job) else f"EndTime+{keep_s // 86400}days"
