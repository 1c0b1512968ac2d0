"""`flurm show`: scontrol show job."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli import everyday
from flurm.cli.main import config_option


@click.command("show")
@config_option
@click.argument("job")
def command(config_path: Path | None, job: str) -> int:
    """Show all that is known of a job."""
    return everyday.as_slurms(config_path, "scontrol", "show", "job", job)
