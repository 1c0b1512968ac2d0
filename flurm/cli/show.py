"""`flurm show`: a wrapper around `scontrol show job`."""

from __future__ import annotations

import time
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import job_monitor
from flurm.client.cancelled_array_tasks import PLACEHOLDER_JOB_ID
from flurm.client.job_targets import array_task_ids
from flurm.client.scontrol.show_job import format_job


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
        return job_commands.run_slurm_command(config_path, "scontrol", "show", "job", job)
    # scontrol does not accept ranges such as 12_[3-5], which squeue prints for pending array tasks.
    with job_commands.connect(config_path) as controller:
        records = [
            record for record in job_monitor.fetch_job_records(job, controller) if record.job_id != PLACEHOLDER_JOB_ID
        ]
    if not records:
        raise click.ClickException(f"job {job} was cancelled while pending, so no details were recorded")
    for record in sorted(records, key=array_task_ids):
        click.echo(format_job(record, time.time(), one_line=False, details=False, threads={}), nl=False)
    return 0
