"""`scontrol completing`: jobs that have ended, and the nodes that are still cleaning up after them."""

import time
from collections.abc import Callable

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import format_time
from flurm.slurm.times import format_full_duration
from protocol.constants import JobStateFlag, MessageType, ShowFlag
from protocol.messages.job_info import JobInfoRequest, JobInfoResponse


def show(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Print one line per completing job and return the exit status."""
    if args:
        raise CommandError("too many arguments for keyword:completing")
    request = JobInfoRequest(show_flags=int(ShowFlag.ALL))
    try:
        jobs = controller().fetch(JobInfoResponse, MessageType.REQUEST_JOB_INFO, request).jobs
    except RpcError as error:
        raise CommandError(f"slurm_load_jobs error: {error}") from error
    for job in jobs:
        if job.job_state & JobStateFlag.COMPLETING:
            elapsed = format_full_duration(max(0, int(time.time()) - job.end_time) if job.end_time else 0)
            prefix = f"JobId={job.job_id} EndTime={format_time(job.end_time)} CompletingTime={elapsed}"
            print(f"{prefix} Nodes(COMPLETING)={job.nodes} ")
    return 0
