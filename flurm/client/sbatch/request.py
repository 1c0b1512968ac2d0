"""Construction of a job description from sbatch's options, driven by the job field table."""

import os
from collections.abc import Mapping
from typing import NamedTuple

from flurm.client import caller, plugins
from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.parsers import sbatch_option_errors
from flurm.client.job_fields.schema import Options
from flurm.client.sbatch.environment import (
    exported_env,
    flurm_conf_env,
    read_export_file,
    submission_env,
    without_job_resource_env,
)
from protocol.constants import SELECT_CONS_TRES, JobFlag
from protocol.messages.job_submit import JobDescription

__all__ = ["Options", "Script", "build_base_description", "build_job_description"]

_TASK_DIST_UNSET = 0x2000


class Script(NamedTuple):
    """A batch script's text, name and argv. `argv` starts with its path, and is empty for `--wrap`."""

    text: str
    name: str
    argv: list[str]


def build_base_description(options: Options, script: Script, submit_line: str, now_s: float) -> JobDescription:
    """Build a job description whose environment holds only the variables that options set."""
    job = JobDescription(
        contiguous=0,
        task_dist=_TASK_DIST_UNSET,
        name=script.name,
        alloc_sid=caller.session_id(),
        script=script.text,
        argv=list(script.argv),
        submit_line=submit_line,
        mem_bind_type=0,
        user_id=os.getuid(),
        group_id=os.getgid(),
        mail_type=0,
        select_jobinfo=SELECT_CONS_TRES,
    )
    _apply_fields(job, options, now_s)
    if 0 < job.deadline < job.begin_time:
        raise CommandError("sbatch: error: --begin is later than --deadline")
    return job


def build_job_description(
    options: Options, script: Script, submit_line: str, now_s: float, caller_env: Mapping[str, str] | None = None
) -> JobDescription:
    """Build the complete job description. Raises CommandError for invalid options.

    `caller_env` defaults to this process's environment.
    """
    job = build_base_description(options, script, submit_line, now_s)
    caller_env = os.environ if caller_env is None else caller_env
    tasks = job.num_tasks if job.bitflags & JobFlag.NTASKS_SET else None
    field_env = dict(entry.split("=", 1) for entry in job.environment if entry)
    if (file := options.get("export_file")) is not None:
        user_env = flurm_conf_env(caller_env) | (read_export_file(file) if options.get("export") != "NONE" else {})
    else:
        user_env = exported_env(
            without_job_resource_env(caller_env) if script.text else caller_env, options.get("export")
        )
    variables = user_env | submission_env(options, job.name or "", tasks) | field_env
    if (inherited := variables.get("SLURM_TRES_PER_TASK")) and options.get("cpus_per_task"):
        from flurm.core.jobs.defaults import replace_tres_cpus  # Rarely needed and slow to import.

        # srun fails if the two CPU counts differ.
        variables["SLURM_TRES_PER_TASK"] = replace_tres_cpus(inherited, job.cpus_per_task)
    job.environment = [f"{key}={value}" for key, value in variables.items()]
    plugins.active_hooks().add_to_job(job)
    return job


def _apply_fields(job: JobDescription, options: Options, now_s: float) -> None:
    """Parse each sbatch option that describes the job and store it in `job`. Raises CommandError."""
    applied = set()
    for field in JOB_FIELDS:
        if field.option is None:
            continue
        name = field.option.dest
        if options.get(name) is None:
            job.bitflags |= int(field.default_flag)
        with sbatch_option_errors(name):
            if field.apply is not None:
                if field.apply not in applied:
                    applied.add(field.apply)
                    field.apply(job, options)
            elif name in options and (value := field.parse(options[name] or "", now_s)) is not None:
                # Flags accumulate. For any other field, the last row wins.
                setattr(job, field.target, job.bitflags | int(value) if isinstance(value, JobFlag) else value)
