"""`flurm show`: scontrol show job."""

from __future__ import annotations

import time
from pathlib import Path

import click

from flurm.cli import everyday
from flurm.cli.main import config_option
from flurm.client import following
from flurm.client.named_jobs import tasks_of
from flurm.client.scontrol.show_job import job_text
from flurm.client.struck_out import NO_RECORD


@click.command("show")
@config_option
@click.argument("job")
def command(config_path: Path | None, job: str) -> int:
    """Show the details of a job, in the format of `scontrol show job`.

    \b
    Example:
      flurm show 12
    """
    if "[" not in job:
        return everyday.as_slurms(config_path, "scontrol", "show", "job", job)
    with everyday.cluster(config_path) as controller:  # scontrol takes no 12_[3-5], as the queue names tasks that wait
        found = [each for each in following.records_of(job, controller) if each.job_id != NO_RECORD]
    if not found:
        raise click.ClickException(f"job {job} was cancelled while pending, so no details were recorded")
    for each in sorted(found, key=tasks_of):
        click.echo(job_text(each, time.time(), one_line=False, details=False, threads={}), nl=False)
    return 0
