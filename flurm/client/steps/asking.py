"""The options with which srun and salloc ask for a job are sbatch's, from the same table of job fields."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable

from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.counts import COMMAND
from flurm.client.options import Option, flag, maybe, takes
from flurm.client.sbatch.request import Options, Script, describe
from flurm.client.steps import x11
from flurm.client.steps.voice import Voice
from protocol.job_ids import JOB_ID
from protocol.messages import JobDescription

__all__ = ["described", "number", "options_with", "with_enough_tasks"]

_OF_SCRIPTS = {"array", "batch", "error", "input", "kill_on_invalid_dep", "no_requeue", "output", "requeue"}
_FOR_EMPTY = {"immediate": "1", "kill_on_bad_exit": "1", "jobid": ""}
_OF_BOTH = (
    maybe("immediate", "I", variable="SBATCH_IMMEDIATE"),
    flag("quiet", "Q"),
    flag("verbose", "v", variable="SBATCH_DEBUG"),
    takes("tres_bind"),
    takes("tres_per_task"),
    maybe("x11"),
)


def options_with(own: Iterable[Option], prefix: str) -> tuple[Option, ...]:
    """Those and a command's own, which go before; `prefix` begins its variables as SBATCH does sbatch's."""
    common = (
        *(field.option for field in JOB_FIELDS if field.option and field.option.dest not in _OF_SCRIPTS),
        *_OF_BOTH,
    )
    renamed = (each._replace(variable=each.variable.replace("SBATCH", prefix)) for each in common)
    return tuple(sorted({each.dest: each for each in (*renamed, *own)}.values()))


def number(options: Options, name: str, voice: Voice) -> int | None:
    """The count that an option gives; None where it is not there. An empty one is 0, as with Slurm, but 1 where it may
    be left out, and no job's id. Raises CommandError."""
    if name not in options:
        return None
    text = options[name] or _FOR_EMPTY.get(name, "0")
    if not re.fullmatch(JOB_ID if name == "jobid" else r"\+?[0-9]{1,9}", text):
        raise voice.failure(f'Invalid numeric value "{text}" for --{name.replace("_", "-")}.')
    return int(text)


def with_enough_tasks(options: Options, voice: Voice) -> Options:
    """The options with no more nodes than tasks."""
    tasks, nodes = number(options, "ntasks", voice), (options.get("nodes") or "").partition("-")[0]
    if not (tasks and nodes.isdecimal() and tasks < int(nodes)):
        return options
    voice.tell(f"Warning: can't run {tasks} processes on {nodes} nodes, setting nnodes to {tasks}")
    return {**options, "nodes": str(tasks)}


def described(options: Options, name: str, words: list[str], voice: Voice) -> JobDescription:
    """What these options of the command line `words` ask for, with the environment for tasks. Raises CommandError."""
    options = {**options, COMMAND: voice.name}
    try:
        job = describe(options, Script("", name, []), " ".join([voice.name, *words]), time.time())
    except CommandError as error:
        raise CommandError(str(error).replace("sbatch: ", f"{voice.name}: "), error.status) from None
    job.script = job.std_in = job.std_out = job.std_err = None
    if "x11" in options and "jobid" not in options:
        x11.ask_for(job, options["x11"] or "all", voice)
    return job
