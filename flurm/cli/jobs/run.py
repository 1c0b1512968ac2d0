"""`flurm run`: run a batch job as if it were a local command."""

import os
from functools import partial
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs import job_hints
from flurm.client import caller, job_monitor, jobs
from flurm.client.errors import NotConfiguredError
from flurm.client.output.errors import OutputMissingError
from flurm.util.deferred_imports import load_deferred_modules
from flurm.util.output_errors import INTERRUPTED
from protocol.constants import JobState
from protocol.job_directory import find_job_directory


@click.command("run", cls=job_commands.JobCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.argument("words", metavar="COMMAND...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> int:
    """Run COMMAND as a batch job, stream its output and exit with its exit status.

    COMMAND is a program with arguments, a quoted shell command line or a batch script, as for `flurm submit`. Put
    options before COMMAND. The other job options of sbatch are accepted too.

    Ctrl-C cancels the job, but closing the terminal does not. The job cannot read from the terminal or a pipe; use
    --input FILE or `flurm srun` for that. Python's output is unbuffered unless you set PYTHONUNBUFFERED yourself.

    \b
    Examples:
      flurm run hostname
      flurm run --gpus 1 --time 2h python train.py
    """
    caller.receive_interrupts()
    with job_commands.connect(job_commands.resolve_config_option(words, config_path)) as controller:
        reader = job_monitor.open_output(controller, job_commands.print_notice, follows=True)
        number, request = job_commands.submit_command(
            words, controller, allow_array=False, prepare=reader.skip_existing_content
        )
        job_id = str(number)
        try:
            load_deferred_modules()  # The job may outlast the installed release.
            job = job_monitor.show_output(
                job_id,
                controller,
                job_commands.print_notice,
                follow=True,
                reader=reader,
                list_hints=partial(job_hints.list_hints, request=request, controller=controller),
            )
        except OutputMissingError as error:
            job_commands.print_notice(str(error))
            job = error.job
        except (KeyboardInterrupt, BrokenPipeError) as interruption:
            job_commands.cancel_job(job_id, controller)
            if isinstance(interruption, BrokenPipeError):
                raise
            return INTERRUPTED
        except OSError, NotConfiguredError:  # The latter means that a laptop's login has ended.
            job_commands.print_notice(
                f"stopped following job {job_id}, which was not cancelled; `flurm logs {job_id}` shows its output"
            )
            raise
    if jobs.base_state(job) not in (JobState.COMPLETE, JobState.FAILED) or os.WIFSIGNALED(job.exit_code & 0xFFFF):
        job_commands.print_notice(f"job {job_monitor.format_job_summary(job)}")
    if jobs.base_state(job) == JobState.TIMEOUT:
        advice = f", or `flurm continue {job_id}` to go on" if find_job_directory(job.work_dir or "", job_id) else ""
        job_commands.print_notice(
            f"job {job_id} reached its time limit of {job.time_limit} min; use --time to request more{advice}"
        )
    return job_monitor.job_exit_status(job)
