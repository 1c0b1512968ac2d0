"""`flurm continue`: let a paused job run again."""

from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import pauses
from flurm.client.named_jobs import find_job


@click.command("continue")
@config_option
@click.argument("name", metavar="JOB")
def command(config_path: Path | None, name: str) -> None:
    """Let a paused job, array or task run again, on whichever nodes are free.

    \b
    Example:
      flurm continue 12
    """
    with job_commands.connect(config_path) as controller:
        pauses.continue_paused(name := find_job(name, controller), controller)
    click.echo(f"Job {name} continues")
