"""`flurm wait`: wait for jobs to finish, for use in scripts."""

from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import job_monitor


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
    with job_commands.connect(config_path) as controller:
        for job in job_monitor.wait_for_jobs(list(names), controller, job_commands.print_notice):
            click.echo(job_monitor.format_job_summary(job))
            highest = max(highest, job_monitor.job_exit_status(job))
    return highest
