"""`flurm resume`: accept new jobs again after `flurm drain`."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli.common import evaluate_and_print, read_config
from flurm.cli.group import config_option


@click.command(name="resume")
@config_option
def command(config_path: Path | None) -> None:
    """Accept new jobs again after `flurm drain`.

    \b
    Example:
      flurm resume
    """
    evaluate_and_print(read_config(config_path), "resume()", False)
