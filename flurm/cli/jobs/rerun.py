"""`flurm rerun`: submit a finished job again with its recorded code, environment, inputs and options."""

from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client.named_jobs import find_job
from flurm.client.rerun.resubmission import Overrides, Resubmission, describe_fresh_start, fetch_records


@click.command("rerun", cls=job_commands.JobCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.option("--parsable", is_flag=True, help="Print only the new job ID.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.argument("words", metavar="JOB", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, parsable: bool, as_json: bool, words: tuple[str, ...]) -> None:
    """Submit a finished job, array or task again, as it was submitted then.

    The new job has the same code snapshot, Python environment, variables, inputs and options, but no dependencies or
    begin time. Job options override the recorded ones, and --sync replaces the code.

    This works for as long as the job's directory exists. Values that the job took from your shell are kept for seven
    days on a new cluster (job_retention), and then come from this shell. A job without a snapshot runs the files as
    they are now, and can be submitted again only within that time.

    \b
    Examples:
      flurm rerun 12
      flurm rerun --gpus 2 --time 8h 12_4
    """
    name, given, command = job_commands.parse_job_and_options(words, config_path)
    if command:
        raise click.UsageError(f"`flurm rerun` takes one job and no command, but got {command[0]!r}")
    given += job_commands.name_flags(parsable=parsable, as_json=as_json)
    with job_commands.connect(Path(path) if (path := dict(given).get("config")) else config_path) as controller:
        records = fetch_records(name := find_job(name, controller), controller)
        if records:
            job_commands.require_ended_batch_job(name, records)
        earlier = Resubmission(name, records, controller, job_commands.print_notice)
        request = earlier.complete(Overrides(*job_commands.split_variables(given), job_commands.name_variables(given)))
        job_id = job_commands.submit_job(request, controller)
    if not job_commands.print_for_programs(dict(given), job_id):
        click.echo(f"Submitted job {job_id} to rerun {name}")
        if notice := describe_fresh_start(name, records):
            job_commands.print_notice(notice)
