"""`flurm submit`: submit a command or script as a batch job."""

from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs import job_hints


@click.command("submit", cls=job_commands.JobCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.option("--parsable", is_flag=True, help="Print only the job ID.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.argument("words", metavar="COMMAND...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, parsable: bool, as_json: bool, words: tuple[str, ...]) -> int:
    """Submit a command or script as a batch job and print the job ID.

    COMMAND is a program with arguments, a quoted shell command line or a batch script. Put options before COMMAND. The
    other job options of sbatch are accepted too; see `flurm sbatch --help`. A file without a #! line needs its
    interpreter, as in `python train.py`.

    `flurm submit job.sh` submits the script and applies its #SBATCH lines. An executable given by its path (./job.sh)
    or found in PATH runs as an ordinary command, and its #SBATCH lines are ignored.

    Python's output is unbuffered unless you set PYTHONUNBUFFERED yourself.

    \b
    Examples:
      flurm submit job.sh
      flurm submit --cpus 2 --mem 4G --time 2h python train.py
      flurm submit "make && make test"
    """
    with job_commands.connect(job_commands.resolve_config_option(words, config_path)) as controller:
        job_id, request = job_commands.submit_command(words, controller, allow_array=True)
        options = [*job_commands.name_flags(parsable=parsable, as_json=as_json), *job_commands.parse_job_args(words)[0]]
        if job_commands.print_for_programs(dict(options), job_id):
            return 0
        click.echo(f"Submitted job {job_id}")
        for hint in job_hints.after_submission(job_id, request, controller):
            job_commands.print_notice(hint)
    return 0
