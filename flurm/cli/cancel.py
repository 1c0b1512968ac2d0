"""`flurm cancel`: scancel."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli import everyday
from flurm.cli.main import config_option


@click.command("cancel", context_settings=everyday.PASSES_ON)
@config_option
@click.argument("words", metavar="JOB...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> int:
    """Cancel jobs.

    This command accepts the options of scancel; see `flurm scancel --help`.

    \b
    Examples:
      flurm cancel 12 13
      flurm cancel --name train
    """
    return everyday.as_slurms(config_path, "scancel", *words)
