"""`flurm pause`: let a job save, free its resources, and hold it until `flurm continue`."""

import json
import shlex
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.common import json_option
from flurm.cli.group import config_option
from flurm.client import pauses
from flurm.client.named_jobs import find_job_to_stop


@click.command("pause")
@config_option
@json_option
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def command(config_path: Path | None, as_json: bool, names: tuple[str, ...]) -> None:
    """Pause batch jobs, arrays or tasks until `flurm continue`.

    A running job's program gets SIGTERM and has a minute to save and exit (the GraceTime of the QOS `preemptible`). No
    later line of its script runs. Its resources are then free, and another machine gets its last files.
    `flurm continue` runs its command again in those files, so the program has to load its checkpoint.
    A pause uses no retry.

    \b
    Examples:
      flurm pause 12
      flurm pause '12_[3-5]'
    """
    with job_commands.connect(config_path) as controller:
        ids = [find_job_to_stop(name, controller) for name in names]
        for job in ids:
            pauses.pause(job, controller)
            if not as_json:
                click.echo(f"Pausing job {job}; `flurm continue {shlex.quote(job)}` lets it run again")
    if as_json:
        click.echo(json.dumps({"jobs": ids}))
