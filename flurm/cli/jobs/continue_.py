"""`flurm continue`: let a paused job run again, or submit a new job that starts with an ended one's files."""

import shlex
from functools import partial
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import batch_submit
from flurm.client.named_jobs import find_job
from flurm.client.options import flag, recent
from flurm.client.rerun.continuation import Changes, continue_job
from flurm.client.rerun.resubmission import Overrides
from flurm.client.sbatch.request import Script
from flurm.client.sweeps.parameters import Sweep
from flurm.client.sweeps.script import build_script

_OWN_OPTIONS = (recent(flag("force")),)
_OWN_NAMES = ("force", "parsable", "json")


@click.command("continue", cls=job_commands.SelfParsingCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.option("--force", is_flag=True, expose_value=False, help="Continue although directories have the old job's ID.")
@click.option("--parsable", is_flag=True, expose_value=False, help="Print only the ID of the job that runs.")
@click.option("--json", is_flag=True, expose_value=False, help="Print JSON.")
@click.argument("words", metavar="JOB [-- COMMAND...]", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> None:
    """Continue a paused or ended job, array or task from its files, on whichever nodes are free.

    A paused job runs again under its ID, unchanged.

    For an ended job, whatever its state, a new job starts with its files, environment, inputs and options. Job options
    and COMMAND override the recorded ones, and --sync lays the current code over the files, except those that the job
    wrote. The new job keeps $FLURM_FIRST_JOB_ID, so name checkpoints after that and not after $SLURM_JOB_ID.

    \b
    Examples:
      flurm continue 12
      flurm continue 18 --time 8h -- python train.py --epochs 40
    """
    name, given, new_command = job_commands.parse_job_and_options(words, config_path, _OWN_OPTIONS)
    if new_command and (len(new_command) >= len(words) or words[-len(new_command) - 1] != "--"):
        raise click.UsageError(
            f"`flurm continue` takes one job, and a command only after --, but got {new_command[0]!r}"
        )
    options, job_options = dict(given), [option for option in given if option[0] not in _OWN_NAMES]
    changes = Changes(
        Overrides(*job_commands.split_variables(job_options), job_commands.name_variables(job_options)),
        partial(_build_script, words, new_command) if new_command else None,
        f"flurm continue {shlex.join(words)}",
        is_forced="force" in options,
    )
    with job_commands.connect(Path(path) if (path := options.get("config")) else config_path) as controller:
        request = continue_job(name := find_job(name, controller), changes, controller, job_commands.print_notice)
        job_id = job_commands.submit_job(request, controller) if request else int(name) if name.isdecimal() else name
    if not job_commands.print_for_programs(options, job_id, continues=name if request else None):
        click.echo(f"Submitted job {job_id} to continue {name}" if request else f"Job {name} continues")


def _build_script(words: tuple[str, ...], command: list[str], sweep: Sweep) -> Script:
    job_commands.check_command(words, [], command)
    if sweep.axes:
        return build_script(sweep, command, is_shell_line=len(command) == 1)
    if not batch_submit.is_batch_script(command[0]):
        return batch_submit.wrap_command(command, is_shell_line=len(command) == 1)
    script = job_commands.read_batch_script(command)
    if "\n#SBATCH" in script.text:
        job_commands.print_notice(f"the job keeps its options, whatever the #SBATCH lines of {script.name} say")
    return script
