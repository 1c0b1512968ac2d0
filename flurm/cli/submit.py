"""`flurm submit`: a command as a batch job."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli import everyday
from flurm.cli.main import config_option


@click.command("submit", context_settings=everyday.PASSES_ON)
@config_option
@click.option("--parsable", is_flag=True, help="Print the id alone.")
@click.argument("words", metavar="COMMAND...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, parsable: bool, words: tuple[str, ...]) -> int:
    """Submit COMMAND as a batch job: flurm submit --cpus 2 --mem 4GB "python train.py"

    Takes sbatch's other options about a job too.
    """
    with everyday.cluster(everyday.config_among(words, config_path)) as controller:
        job_id = everyday.submitted(everyday.described(words, controller, may_be_array=True), controller)
    click.echo(job_id if parsable or everyday.wants_parsable(words) else f"Submitted job {job_id}")
    return 0
