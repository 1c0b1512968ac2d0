"""From sbatch's options to the job description that is sent: each row of the table of job fields puts its part in."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple

from flurm.client import plugins
from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.reading import sbatch_complains
from flurm.client.job_fields.row import Options
from flurm.client.sbatch.environment import exported, for_another_job, from_file, naming_the_cluster, own_variables
from protocol.constants import SELECT_CONS_TRES, JobFlag
from protocol.messages import JobDescription

__all__ = ["Options", "Script", "describe", "without_environment"]

_TASK_DIST_UNSET = 0x2000


class Script(NamedTuple):
    """What is to be run: its text, its name and its arguments with its path first (none for `--wrap`)."""

    text: str
    name: str
    argv: list[str]


def without_environment(options: Options, script: Script, submit_line: str, now_s: float) -> JobDescription:
    """As `describe`, with no variables but those that options set."""
    job = JobDescription(
        contiguous=0,
        task_dist=_TASK_DIST_UNSET,
        name=script.name,
        alloc_sid=os.getsid(0),
        script=script.text,
        argv=list(script.argv),
        submit_line=submit_line,
        mem_bind_type=0,
        user_id=os.getuid(),
        group_id=os.getgid(),
        mail_type=0,
        select_jobinfo=SELECT_CONS_TRES,
    )
    _put_fields(job, options, now_s)
    if 0 < job.deadline < job.begin_time:
        raise CommandError("sbatch: error: --begin is later than --deadline")
    return job


def describe(
    options: Options, script: Script, submit_line: str, now_s: float, callers: Mapping[str, str] | None = None
) -> JobDescription:
    """The job description for these options; `callers` stands for this process's variables.

    Raises CommandError for what makes no sense.
    """
    job = without_environment(options, script, submit_line, now_s)
    callers = os.environ if callers is None else callers
    tasks = job.num_tasks if job.bitflags & JobFlag.NTASKS_SET else None
    told = dict(each.split("=", 1) for each in job.environment if each)
    if (file := options.get("export_file")) is not None:
        theirs = naming_the_cluster(callers) | (from_file(file) if options.get("export") != "NONE" else {})
    else:
        theirs = exported(for_another_job(callers) if script.text else callers, options.get("export"))
    variables = theirs | own_variables(options, job.name or "", tasks) | told
    if (inherited := variables.get("SLURM_TRES_PER_TASK")) and options.get("cpus_per_task"):
        from flurm.core.jobs.defaults import with_cpus_of_a_task  # seldom needed, and slow to import

        variables["SLURM_TRES_PER_TASK"] = with_cpus_of_a_task(inherited, job.cpus_per_task)  # two numbers end an srun
    job.environment = [f"{key}={value}" for key, value in variables.items()]
    plugins.present().put_into(job)
    return job


def _put_fields(job: JobDescription, options: Options, now_s: float) -> None:
    done = set()
    for field in JOB_FIELDS:
        if field.option is None:
            continue
        name = field.option.dest
        if options.get(name) is None:
            job.bitflags |= int(field.unasked)
        with sbatch_complains(name):
            if field.put is not None:
                if field.put not in done:
                    done.add(field.put)
                    field.put(job, options)
            elif name in options and (value := field.read(options[name] or "", now_s)) is not None:
                # Flags add up; of anything else the last row counts.
                setattr(job, field.target, job.bitflags | int(value) if isinstance(value, JobFlag) else value)
