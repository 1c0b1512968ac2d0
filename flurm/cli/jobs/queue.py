"""`flurm queue`: a wrapper around squeue."""

import sys
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option


@click.command("queue", context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.argument("words", metavar="[SQUEUE OPTIONS]", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> int:
    """List pending and running jobs.

    This command accepts the options of squeue; see `flurm squeue --help`. It gives reasons in plain words, except
    with --format or --json. On a terminal, it shows whole names, and adds the column GPUS if a listed job has
    requested any.

    \b
    Examples:
      flurm queue
      flurm queue --me --states PENDING
    """
    return job_commands.run_slurm_command(
        config_path, "squeue", *words, is_for_terminal=sys.stdout.isatty(), in_plain_words=True
    )
