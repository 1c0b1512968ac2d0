"""`scontrol completing`: the jobs that are over, and the nodes that have not yet let go of them."""

from __future__ import annotations

import time
from collections.abc import Callable

from flurm.bridge.times import full_span
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.texts import moment
from protocol.constants import JobStateFlag, MessageType, ShowFlag
from protocol.messages import JobInfoRequest, JobInfoResponse

__all__ = ["show"]


def show(words: list[str], controller: Callable[[], Controller]) -> int:
    """Print a line for each such job; the exit status."""
    if words:
        raise CommandError("too many arguments for keyword:completing")
    asked = JobInfoRequest(show_flags=int(ShowFlag.ALL))
    try:
        jobs = controller().fetch(JobInfoResponse, MessageType.REQUEST_JOB_INFO, asked).jobs
    except Refused as error:
        raise CommandError(f"slurm_load_jobs error: {error}") from error
    for job in jobs:
        if job.job_state & JobStateFlag.COMPLETING:
            since = full_span(max(0, int(time.time()) - job.end_time) if job.end_time else 0)
            ended = f"JobId={job.job_id} EndTime={moment(job.end_time)} CompletingTime={since}"
            print(f"{ended} Nodes(COMPLETING)={job.nodes} ")
    return 0
