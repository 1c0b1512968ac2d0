"""`flurm why`: what a job waits for."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import click

from flurm.bridge import states
from flurm.cli import everyday
from flurm.cli.main import config_option
from flurm.client import following, jobs
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.named_jobs import tasks_of
from flurm.client.struck_out import NO_RECORD
from protocol.constants import SELECT_CONS_TRES, JobState, MessageType
from protocol.errno import Errno
from protocol.messages import JobDescription, JobInfo, WillRunResponse

_WAITING = (JobState.PENDING, JobState.SUSPENDED)


@click.command("why")
@config_option
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, names: tuple[str, ...]) -> None:
    """Explain why one of your jobs is pending.

    \b
    Example:
      flurm why 12
    """
    has_failed = False
    with everyday.cluster(config_path) as controller:
        for name in names:
            try:
                _tell(name, controller)
            except Refused as error:
                if error.number not in (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_ACCESS_DENIED):
                    raise
                is_foreign, has_failed = error.number == Errno.ESLURM_ACCESS_DENIED, True
                foreign = f"job {name} belongs to another user; `flurm queue` shows its pending reason"
                click.ClickException(foreign if is_foreign else error.message or str(error)).show()
    if has_failed:
        click.get_current_context().exit(1)


def _tell(name: str, controller: Controller) -> None:
    records = following.known_of(name, controller)
    tasks = Counter(states.job_state(job.job_state) for job in records for _ in tasks_of(job))
    if tasks.total() > 1 and all(map(jobs.is_over, records)):
        ends = ", ".join(f"{count} {state}" for state, count in sorted(tasks.items()))
        click.echo(f"Job {name} is not pending: all of its array tasks have ended ({ends}).")
        return
    waiting = sorted((each for each in records if jobs.base(each) in _WAITING), key=tasks_of)
    for job in waiting or [min(records, key=jobs.is_over)]:
        click.echo(_why(job, controller))


def _why(job: JobInfo, controller: Controller) -> str:
    """In the controller's words. Slurm's has none, and refuses the question about a job that is not pending."""
    asked = JobDescription(job_id=job.job_id, select_jobinfo=SELECT_CONS_TRES)
    try:
        if job.job_id != NO_RECORD:  # which would ask about a new job
            answer = controller.fetch(WillRunResponse, MessageType.REQUEST_JOB_WILL_RUN, asked)
            if answer.job_submit_user_msg:
                return answer.job_submit_user_msg
    except Refused as error:
        is_forgotten = error.number == Errno.ESLURM_INVALID_JOB_ID and jobs.is_over(job)
        if not is_forgotten and error.number != Errno.ESLURM_DISABLED:
            raise
    if jobs.is_pending(job):
        return f"Job {jobs.job_id_text(job)} is pending: {jobs.reason(job)}."
    return f"Job {jobs.job_id_text(job)} is not pending: it is {states.job_state(job.job_state)}."
