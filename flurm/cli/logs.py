"""`flurm logs`: a job's output without knowing its path or its node."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli import everyday
from flurm.cli.main import config_option
from flurm.client import following


@click.command("logs")
@config_option
@click.option("-f", "--follow", is_flag=True, help="Go on until the job is over.")
@click.argument("job")
def command(config_path: Path | None, follow: bool, job: str) -> int:
    """Show what a batch job has written, from the node that has it; of 12_[3-5], task after task."""
    with everyday.cluster(config_path) as controller:
        following.show_outputs(job, controller, everyday.say, follows=follow)
    return 0
