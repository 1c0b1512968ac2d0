"""`flurm run`: a batch job that feels like a local command."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import click

from flurm.cli import everyday, job_hints
from flurm.cli.main import config_option
from flurm.client import following, jobs, written
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.streams import INTERRUPTED
from protocol.constants import JobState


@click.command("run", cls=everyday.JobCommand, context_settings=everyday.PASSES_ON)
@config_option
@click.argument("words", metavar="COMMAND...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> int:
    """Run COMMAND as a batch job, stream its output and exit with its exit status.

    COMMAND is a program with arguments, a quoted shell command line or a batch script, as for `flurm submit`. Put
    options before COMMAND. The other job options of sbatch are accepted too.

    Ctrl-C cancels the job, but closing the terminal does not. The job cannot read from the terminal or a pipe; use
    --input FILE or `flurm srun` for that.

    \b
    Examples:
      flurm run hostname
      flurm run --gpus 1 --time 2h python train.py
    """
    with everyday.cluster(everyday.config_among(words, config_path)) as controller:
        coming = everyday.described(words, controller, may_be_array=False)
        output = written.Output(controller, coming)
        name = str(everyday.submitted(coming, controller))
        try:
            for hint in job_hints.after_submission(int(name), coming, controller):
                everyday.say(hint)
            job = following.show_output(name, controller, everyday.say, follows=True, output=output)
        except written.Removed as error:
            everyday.say(str(error))
            job = error.job
        except (KeyboardInterrupt, BrokenPipeError) as why:
            _cancel(name, controller)
            if isinstance(why, BrokenPipeError):
                raise
            return INTERRUPTED
        except OSError:
            everyday.say(f"stopped following job {name}, which was not cancelled; `flurm logs {name}` shows its output")
            raise
    if jobs.base(job) not in (JobState.COMPLETE, JobState.FAILED) or os.WIFSIGNALED(job.exit_code & 0xFFFF):
        everyday.say(f"job {following.summary(job)}")
    if jobs.base(job) == JobState.TIMEOUT:
        everyday.say(f"job {name} reached its time limit of {job.time_limit} min; use --time to request more")
    return following.status_of(job)


def _cancel(name: str, controller: Controller) -> None:
    """Ctrl-C often comes twice: from an impatient hand, or from the terminal and from a program that hands it on."""
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        everyday.say(f"cancelling job {name}")
        following.kill(name, controller)
    except Refused as error:
        if error.passes:  # else it is over already
            everyday.say(f"job {name} could not be cancelled and may still run; try `flurm cancel {name}`: {error}")
    finally:
        signal.signal(signal.SIGINT, before)
