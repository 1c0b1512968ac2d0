"""`flurm continue`: let a paused job run again, or submit a new job that starts with an ended one's files."""

import shlex
from functools import partial
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client import batch_submit, pauses
from flurm.client.connection import ControllerClient
from flurm.client.named_jobs import JobNameError, find_job
from flurm.client.options import ParsedOptions, flag, recent
from flurm.client.rerun.continuation import Changes, prepare_continuation
from flurm.client.rerun.resubmission import Overrides
from flurm.client.sbatch.request import Script
from flurm.client.sweeps.parameters import Sweep
from flurm.client.sweeps.script import build_script

_OWN_OPTIONS = (recent(flag("force")),)
_OWN_NAMES = ("force", "parsable", "json")


@click.command("continue", cls=job_commands.SelfParsingCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.option("--force", is_flag=True, expose_value=False, help="Continue although the new job might miss the saves.")
@click.option("--parsable", is_flag=True, expose_value=False, help="Print only the ID of each job that runs.")
@click.option("--json", is_flag=True, expose_value=False, help="Print a line of JSON for each job.")
@click.argument("words", metavar="JOB... [-- COMMAND...]", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> None:
    """Continue paused or ended jobs, arrays or tasks from their files, on whichever nodes are free.

    A paused job runs again under its ID, unchanged.

    For an ended job, whatever its state, a new job starts with its files, environment, inputs and options. Job options
    and COMMAND override the recorded ones, and --sync lays the current code over the files, except those that the job
    wrote. The new job keeps $FLURM_FIRST_JOB_ID, so name checkpoints after that and not after $SLURM_JOB_ID.

    A job is refused if its saves are named after its ID, if a file names one by its absolute path, or if its directory
    or an input is gone. Of several jobs, none continues unless all pass these checks.

    \b
    Examples:
      flurm continue 12 13
      flurm continue 18 --time 8h -- python train.py --epochs 40
    """
    names, given, new_command = _parse(words, config_path)
    options, job_options = dict(given), [option for option in given if option[0] not in _OWN_NAMES]
    changes = Changes(
        Overrides(*job_commands.split_variables(job_options), job_commands.name_variables(job_options)),
        partial(_build_script, words, new_command) if new_command else None,
        f"flurm continue {shlex.join(words)}",
        is_forced="force" in options,
    )
    with job_commands.connect(Path(path) if (path := options.get("config")) else config_path) as controller:
        found = _find_jobs(names, controller)
        requests = {name: prepare_continuation(name, changes, controller, job_commands.print_notice) for name in found}
        for name, request in requests.items():
            if request is None:
                pauses.continue_paused(name, controller)
                job_id, text = int(name) if name.isdecimal() else name, f"Job {name} continues"
            else:
                job_id = job_commands.submit_job(request, controller)
                text = f"Submitted job {job_id} to continue {name}"
            if not job_commands.print_for_programs(options, job_id, continues=name if request else None):
                click.echo(text)


def _parse(words: tuple[str, ...], config_path: Path | None) -> tuple[list[str], ParsedOptions, list[str]]:
    """Split the arguments into the jobs, the options among them, and the command after `--`."""
    end = words.index("--") if "--" in words else len(words)
    names, options, rest = list[str](), ParsedOptions(), list(words[:end])
    while rest or not names:
        name, given, rest = job_commands.parse_job_and_options(rest, config_path, _OWN_OPTIONS)
        names.append(name)
        options += given
    return names, options, list(words[end + 1 :])


def _find_jobs(names: list[str], controller: ControllerClient) -> list[str]:
    first = find_job(names[0], controller)
    try:
        return list(dict.fromkeys([first, *(find_job(name, controller) for name in names[1:])]))
    except JobNameError as error:
        raise click.UsageError(f"{error}. `flurm continue` takes a command only after --") from None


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
