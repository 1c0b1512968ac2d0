"""`flurm why`: what a job waits for."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.bridge import states
from flurm.cli import everyday
from flurm.cli.main import config_option
from flurm.client import following, jobs
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.struck_out import NO_RECORD
from protocol.constants import SELECT_CONS_TRES, JobState, MessageType
from protocol.errno import Errno
from protocol.messages import JobDescription, JobInfo, WillRunResponse

_WAITING = (JobState.PENDING, JobState.SUSPENDED)


@click.command("why")
@config_option
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, names: tuple[str, ...]) -> None:
    """Tell why a job of yours waits."""
    with everyday.cluster(config_path) as controller:
        for records in (following.known_of(name, controller) for name in names):
            waiting = [each for each in records if jobs.base(each) in _WAITING]
            for job in waiting or [min(records, key=jobs.is_over)]:
                click.echo(_why(job, controller))


def _why(job: JobInfo, controller: Controller) -> str | None:
    asked = JobDescription(job_id=job.job_id, select_jobinfo=SELECT_CONS_TRES)
    try:
        if job.job_id != NO_RECORD:  # which would ask about a new job
            return controller.fetch(WillRunResponse, MessageType.REQUEST_JOB_WILL_RUN, asked).job_submit_user_msg
    except Refused as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID or not jobs.is_over(job):
            raise
    return f"Job {jobs.job_id_text(job)} does not wait: it is {states.job_state(job.job_state)}."
