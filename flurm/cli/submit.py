"""`flurm submit`: a command as a batch job."""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli import everyday, job_hints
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
        request = everyday.described(words, controller, may_be_array=True)
        job_id = everyday.submitted(request, controller)
        if parsable or everyday.wants_parsable(words):
            click.echo(job_id)
            return 0
        click.echo(f"Submitted job {job_id}")
        for hint in job_hints.after_submission(job_id, request, controller):
            everyday.say(hint)
    return 0
