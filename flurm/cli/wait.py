"""`flurm wait`: wait for jobs to finish, for use in scripts."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli import everyday
from flurm.cli.main import config_option
from flurm.client import following


@click.command("wait")
@config_option
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, names: tuple[str, ...]) -> int:
    """Wait for jobs to finish.

    The command prints the ID, final state and exit status of each job, and exits with the highest of those statuses.

    \b
    Example:
      flurm wait 12 13
    """
    highest = 0
    with everyday.connect(config_path) as controller:
        for job in following.wait_for_jobs(list(names), controller, everyday.print_notice):
            click.echo(following.format_job_summary(job))
            highest = max(highest, following.job_exit_status(job))
    return highest
