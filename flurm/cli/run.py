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


@click.command("run", context_settings=everyday.PASSES_ON)
@config_option
@click.argument("words", metavar="COMMAND...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> int:
    """Submit COMMAND, show its output as it comes, and end with its exit status. Ctrl-C cancels it.

    Takes --cpus, --mem, and sbatch's other options about a job. The job outlives this terminal, and reads nothing
    from it or from a pipe: give it --input FILE, or use `flurm srun`.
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
            everyday.say(f"job {name} is left to itself: `flurm logs {name}` shows its output")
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
            everyday.say(f"job {name} may go on, try `flurm cancel {name}`: {error}")
    finally:
        signal.signal(signal.SIGINT, before)
