"""What the short commands for jobs have in common: `run`, `submit`, `logs`, `wait`, `queue`, `show`, `cancel`."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from flurm.cli import job_hints
from flurm.cli.forms import slurm_duration, with_form
from flurm.client import submitting
from flurm.client.any_release import AnyRelease
from flurm.client.connection import Controller, configured
from flurm.client.errors import CommandError, NotSetUp, Refused
from flurm.client.main import run
from flurm.client.options import Given, UsageError, flag, parse, takes
from flurm.client.sbatch.directives import parts_of
from flurm.client.sbatch.request import Script
from protocol.messages import JobDescription

__all__ = [
    "JOB_OPTIONS",
    "PASSES_ON",
    "JobCommand",
    "as_slurms",
    "cluster",
    "config_among",
    "described",
    "say",
    "submitted",
    "wants_parsable",
]

PASSES_ON = {"ignore_unknown_options": True, "allow_interspersed_args": False, "help_option_names": ["--help"]}
"""For commands that take the options of one of Slurm's."""
JOB_OPTIONS = (
    ("-c, --cpus N", "Number of CPUs per task."),
    ("--mem SIZE", "Memory per node, e.g. 500M or 4G."),
    ("-G, --gpus N", "Number of GPUs."),
    (
        "-t, --time TIME",
        "Time limit after which the job is killed, e.g. 30m, 2h, 1d or 2:00:00. The default is set by the partition, "
        "and is 60 minutes in FLURM's default configuration.",
    ),
    ("-p, --partition NAME", "Partition to run the job in."),
    ("-J, --job-name NAME", "Name of the job."),
    ("-o, --output FILE", "File for the job's output (default: slurm-JOBID.out)."),
)
"""Help for the most common job options. They are parsed with sbatch's other options, not by click."""


class JobCommand(click.Command):
    """A command that submits a job."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the common job options before the command's own."""
        with formatter.section("Job options"):
            formatter.write_dl(JOB_OPTIONS)
        super().format_options(ctx, formatter)


def as_slurms(config_path: Path | None, name: str, *words: str) -> int:
    """Run one of Slurm's commands."""
    _choose(config_path)
    return run(name, list(words))


@contextlib.contextmanager
def cluster(config_path: Path | None) -> Iterator[Controller]:
    """The controller; what goes wrong meanwhile is told as `flurm` tells it."""
    _choose(config_path)
    with _in_own_words():
        yield AnyRelease(configured())


@contextlib.contextmanager
def _in_own_words() -> Iterator[None]:
    try:
        yield
    except UsageError as error:
        raise click.UsageError(str(error).splitlines()[0].partition(": ")[2]) from error
    except Refused as error:
        raise click.ClickException(error.message or str(error)) from error
    except (CommandError, NotSetUp) as error:
        raise click.ClickException(with_form(re.sub("(sbatch|stats): error: ", "", str(error)))) from error


def config_among(words: Sequence[str], config_path: Path | None) -> Path | None:
    """The --config behind a job's options, else this one. With --help there, the command ends with its help."""
    with _in_own_words():
        given = dict(_parsed(words)[0])
    if "help" in given:
        click.echo((context := click.get_current_context()).get_help())
        context.exit()
    return Path(named) if (named := given.get("config")) else config_path


def say(text: str) -> None:
    """Beside a job's own output."""
    click.echo(f"flurm: {text}", err=True)


def described(words: Sequence[str], controller: Controller, *, may_be_array: bool) -> JobDescription:
    """A batch job: options, then its command. A command of one word is a line for the shell."""
    given, command = _parsed(words)
    if "wait" in dict(given):  # else it would be short for --wait-all-nodes, and take the command for its value
        raise click.UsageError(
            "--wait is only supported by `flurm sbatch`; use `flurm run` or `flurm wait` to wait for a job"
        )
    given = [
        (name, slurm_duration(value) if value and name in ("time", "time_min") else value)
        for name, value in given
        if name != "config"
    ]
    if not command or not command[0].strip():
        raise click.UsageError("Missing argument 'COMMAND'.")
    submit_line = f"{click.get_current_context().command_path} {shlex.join(words)}"
    # With --chdir, a relative path such as ./job.sh is a command in that directory, not the file here.
    is_elsewhere = "chdir" in dict(given) and "/" in command[0] and not command[0].startswith("/")
    is_script = not is_elsewhere and submitting.is_batch_script(command[0])
    script = _batch_script(command) if is_script else submitting.script_of(command, is_line=len(command) == 1)
    job = submitting.described(script, given, submit_line, controller)
    if job.array_inx and not may_be_array:
        raise click.UsageError(
            "`flurm run` cannot stream the output of a job array: use `flurm submit`, then `flurm wait` and `flurm "
            "logs`"
        )
    if not is_script and (path := submitting.unheeded_lines(command)):
        name = path.removeprefix("./")
        words = (
            [str(click.get_current_context().command.name), name]
            if submitting.is_batch_script(name)
            else ["sbatch", path]
        )
        say(f"the #SBATCH lines of {path} are ignored when it runs as a command; use `flurm {shlex.join(words)}`")
    if command[1:] and " " in command[0] and not os.path.exists(command[0]):  # noqa: PTH110 it may be too long
        say(f"{command[0]!r} is treated as a single program name because arguments follow it; job options go before it")
    return job


def _batch_script(command: list[str]) -> Script:
    from flurm.client.sbatch.command import read_script

    script = read_script(command)
    if len(parts_of(script.text)) > 1:
        raise CommandError(f"{script.name} is a heterogeneous job; submit it with `flurm sbatch {shlex.join(command)}`")
    return script


def submitted(job: JobDescription, controller: Controller) -> int:
    """Its id."""
    try:
        job_id, said = submitting.submit(job, controller, say)
    except Refused as error:
        job_hints.explain_rejection(error, controller)
        raise
    for each in said:
        say(each)
    return job_id


def wants_parsable(words: Sequence[str]) -> bool:
    """Whether --parsable is among the options."""
    return "parsable" in dict(_parsed(words)[0])


def _parsed(words: Sequence[str]) -> tuple[Given, list[str]]:
    """click sees none of the command's own options behind the first value that it does not know."""
    own = (flag("parsable"), flag("help"), takes("config"), flag("wait", "W"))
    return parse("flurm", (*submitting.OPTIONS, *own), words, operands_end=True)


def _choose(config_path: Path | None) -> None:
    if config_path is not None:
        os.environ["FLURM_CONF"] = str(config_path.absolute())
