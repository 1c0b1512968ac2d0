"""The job options of srun and salloc, which come from the same job field table as sbatch's."""

import re
import time
from collections.abc import Iterable

from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.counts import COMMAND_KEY
from flurm.client.options import Option, flag, optional_arg, recent, with_arg
from flurm.client.sbatch.request import Options, Script, build_job_description
from flurm.client.steps import x11
from flurm.client.steps.diagnostics import CommandLog
from protocol.job_ids import JOB_ID_PATTERN
from protocol.messages.job_submit import JobDescription

_BATCH_ONLY_OPTIONS = {"array", "batch", "error", "input", "kill_on_invalid_dep", "no_requeue", "output", "requeue"}
_EMPTY_VALUE_DEFAULTS = {"immediate": "1", "kill_on_bad_exit": "1", "jobid": ""}
_SHARED_OPTIONS = (
    recent(with_arg("container_type")),
    optional_arg("immediate", "I", env_var="SBATCH_IMMEDIATE"),
    flag("quiet", "Q"),
    flag("verbose", "v", env_var="SBATCH_DEBUG"),
    optional_arg("x11"),
)


def build_option_table(overrides: Iterable[Option], prefix: str) -> tuple[Option, ...]:
    """Return the job options that srun and salloc share, merged with one command's `overrides`.

    `prefix` replaces SBATCH in the names of the environment variables.
    """
    common = (
        *(field.option for field in JOB_FIELDS if field.option and field.option.dest not in _BATCH_ONLY_OPTIONS),
        *_SHARED_OPTIONS,
    )
    renamed = (option._replace(env_var=option.env_var.replace("SBATCH", prefix)) for option in common)
    return tuple(sorted({option.dest: option for option in (*renamed, *overrides)}.values()))


def int_option(options: Options, name: str, log: CommandLog) -> int | None:
    """Return an option's value as a count, or None if it is absent. Raises CommandError.

    As in Slurm, an empty value is 0. It is 1 if the argument is optional, and invalid for a job ID.
    """
    if name not in options:
        return None
    text = options[name] or _EMPTY_VALUE_DEFAULTS.get(name, "0")
    if not re.fullmatch(JOB_ID_PATTERN if name == "jobid" else r"\+?[0-9]{1,9}", text):
        raise log.make_error(f'Invalid numeric value "{text}" for --{name.replace("_", "-")}.')
    return int(text)


def cap_nodes_to_tasks(options: Options, log: CommandLog) -> Options:
    """Return the options with the node count lowered to the task count if it is higher."""
    tasks, nodes = int_option(options, "ntasks", log), (options.get("nodes") or "").partition("-")[0]
    if not (tasks and nodes.isdecimal() and tasks < int(nodes)):
        return options
    log.info(f"Warning: can't run {tasks} processes on {nodes} nodes, setting nnodes to {tasks}")
    return {**options, "nodes": str(tasks)}


def build_interactive_job(options: Options, name: str, argv: list[str], log: CommandLog) -> JobDescription:
    """Build the job description for srun or salloc, with the tasks' environment. Raises CommandError."""
    options = {**options, COMMAND_KEY: log.name}
    try:
        job = build_job_description(options, Script("", name, []), " ".join([log.name, *argv]), time.time())
    except CommandError as error:
        raise CommandError(str(error).replace("sbatch: ", f"{log.name}: "), error.status) from None
    job.script = job.std_in = job.std_out = job.std_err = None
    if "x11" in options and "jobid" not in options:
        x11.request_forwarding(job, options["x11"] or "all", log)
    return job
