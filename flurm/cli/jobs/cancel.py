"""`flurm cancel`: a wrapper around scancel."""

from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option


@click.command("cancel", context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.argument("words", metavar="JOB...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> int:
    """Cancel jobs.

    This command accepts the options of scancel; see `flurm scancel --help`. Unlike scancel, it fails for a job that
    does not exist, and says so if a job has already ended or none matches the filters. A name is refused if
    another of your unfinished jobs has it too.

    --all cancels your own jobs, and never another user's. Filters narrow it. On a terminal, it asks first.

    \b
    Examples:
      flurm cancel 12 13
      flurm cancel --name train
      flurm cancel --all
    """
    return job_commands.run_slurm_command(config_path, "scancel", *words, is_flurm_cancel=True)
