"""`flurm wait`: the ends of jobs, for scripts."""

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
    with everyday.cluster(config_path) as controller:
        for job in following.end_of(list(names), controller, everyday.say):
            click.echo(following.summary(job))
            highest = max(highest, following.status_of(job))
    return highest
