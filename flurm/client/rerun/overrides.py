"""Applying new options to the description of an earlier job.

The options are turned into a description of their own, as for a new job. Every field in which that differs from a
description without options replaces the earlier job's, so an option needs no code here unless it interacts with others.
"""

import re
import time
from collections.abc import Mapping
from itertools import chain

from flurm.client import fault_tolerance
from flurm.client.errors import CommandError
from flurm.client.hostfiles import expand_hostfiles
from flurm.client.job_variables import set_variables
from flurm.client.options import ParsedOptions
from flurm.client.sbatch.environment import option_env
from flurm.client.sbatch.options import collect_options, resolve_options
from flurm.client.sbatch.request import Script, build_base_description
from protocol import work_directories
from protocol.code_snapshots import requested_snapshot
from protocol.constants import NO_VAL, NO_VAL16, JobFlag
from protocol.job_options import SPANK_PREFIX, format_arguments, requested_options
from protocol.job_variables import parse_environment
from protocol.messages.job_submit import JobDescription

_FIXED_OPTIONS = ("export", "propagate", "no_sync", "clusters", "wait")
_COUNT_OPTIONS = (
    "nodes",
    "nodelist",
    "nodefile",
    "ntasks",
    "ntasks_per_node",
    "cpus_per_task",
    "cpus_per_gpu",
    "mincpus",
)
_COUNT_FIELDS = ("min_nodes", "max_nodes", "num_tasks", "min_cpus", "pn_min_cpus", "cpus_per_task", "job_size_str")
_COUNT_VARIABLES = ("SLURM_NTASKS", "SLURM_NPROCS")
_PER_GPU_OPTIONS = ("mem_per_gpu", "cpus_per_gpu", "ntasks_per_gpu", "gpu_bind", "gpu_freq")
_GPU_OPTIONS = ("gpus", "gres", "gpus_per_node", "gpus_per_socket", "gpus_per_task")
_ALTERNATIVES = {
    ("pn_min_memory", "mem_per_tres"): ("SLURM_MEM_PER_",),
    ("cpus_per_task", "cpus_per_tres"): ("SLURM_CPUS_PER_TASK", "SLURM_CPUS_PER_GPU"),
    ("tres_per_job", "tres_per_node", "tres_per_socket", "tres_per_task"): ("SLURM_GPUS", "SLURM_TRES_PER_TASK"),
}
"""Fields that request one resource in different ways, with the prefixes of their variables.."""
_STREAMS = {"input": "std_in", "output": "std_out", "error": "std_err"}
_MERGED_FIELDS = ("environment", "spank_job_env", "bitflags", "work_dir", *_STREAMS.values())


def apply_overrides(job: JobDescription, given: ParsedOptions) -> Mapping[str, str | None]:
    """Change a job as these options ask, except for its snapshot. Return them resolved. Raises CommandError."""
    if name := next((name for name, _ in given if name in _FIXED_OPTIONS), None):
        raise CommandError(f"--{name.replace('_', '-')} cannot be used to submit a job again")
    options = expand_hostfiles(resolve_options({}, collect_options(given)), "sbatch")
    if options.keys() & _PER_GPU_OPTIONS and options.keys().isdisjoint(_GPU_OPTIONS):
        options = _earlier_gpus(job) | options
    if changes_counts := any(name in options for name in _COUNT_OPTIONS):
        options = _earlier_counts(job, options) | options
    script, now_s = Script(job.script or "", "", []), time.time()
    plain, changed = (build_base_description(each, script, "", now_s) for each in ({}, options))
    names = {name for name in job.__struct_fields__ if getattr(changed, name) != getattr(plain, name)}
    replaced = {fields: prefixes for fields, prefixes in _ALTERNATIVES.items() if names.intersection(fields)}
    replaced |= {_COUNT_FIELDS: _COUNT_VARIABLES} if changes_counts else {}
    names.update(*replaced)
    for name in names.difference(_MERGED_FIELDS):
        setattr(job, name, getattr(changed, name))
    job.bitflags = _merge_flags(job.bitflags, plain.bitflags, changed.bitflags, changes_counts=changes_counts)
    tasks = changed.num_tasks if changed.bitflags & JobFlag.NTASKS_SET else None
    variables = option_env(options, job.name or "", tasks) | parse_environment(changed.environment)
    set_variables(job, variables, removed=tuple(chain(*replaced.values())))
    _apply_paths(job, changed, options)
    _merge_flurm_options(job, given)
    return options


def _earlier_gpus(job: JobDescription) -> dict[str, str | None]:
    """Return the options that stand for a job's GPUs, without which those that apply to each GPU are refused."""
    counts = {"gpus": job.tres_per_job, "gpus_per_socket": job.tres_per_socket, "gpus_per_task": job.tres_per_task}
    options: dict[str, str | None] = {name: re.sub("gres[:/]gpu:", "", text) for name, text in counts.items() if text}
    return options | ({"gres": re.sub("gres[:/]", "", job.tres_per_node)} if job.tres_per_node else {})


def _earlier_counts(job: JobDescription, options: Mapping[str, str | None]) -> dict[str, str | None]:
    """Return the options that stand for a job's counts of nodes, tasks and CPUs, from which the rest are derived."""
    counts: dict[str, str | None] = {}
    if job.min_nodes not in (1, NO_VAL) or job.max_nodes != NO_VAL:
        counts["nodes"] = str(job.min_nodes) if job.max_nodes == NO_VAL else f"{job.min_nodes}-{job.max_nodes}"
    if job.ntasks_per_node != NO_VAL16:
        counts["ntasks_per_node"] = str(job.ntasks_per_node)
    elif job.bitflags & JobFlag.NTASKS_SET and "ntasks_per_node" not in options:
        counts["ntasks"] = str(job.num_tasks)
    if job.bitflags & JobFlag.CPUS_SET and "cpus_per_gpu" not in options:
        counts["cpus_per_task"] = str(job.cpus_per_task)
    return counts | ({"overcommit": None} if job.overcommit == 1 else {})


def _merge_flags(earlier: int, plain: int, changed: int, *, changes_counts: bool) -> int:
    """Take over the flags that the options set or clear, such as that of the default partition."""
    affected = plain ^ changed | (JobFlag.NTASKS_SET | JobFlag.CPUS_SET if changes_counts else 0)
    return earlier & ~int(affected) | changed & int(affected)


def _apply_paths(job: JobDescription, changed: JobDescription, options: Mapping[str, str | None]) -> None:
    """Set the working directory and the streams, whose relative paths refer to the job's directory."""
    if "chdir" in options and "sync" not in options:
        if requested_snapshot(job.spank_job_env):
            raise CommandError("the job runs in its snapshot, so --chdir needs --sync")
        job.work_dir = changed.work_dir
        if work_directories.read_note(job.spank_job_env):
            job.spank_job_env = work_directories.with_note(job.spank_job_env, work_directories.ANYWHERE)
    for option, name in _STREAMS.items():
        if path := options.get(option):
            setattr(job, name, getattr(changed, name) if path.lower() == "none" else path)


def _merge_flurm_options(job: JobDescription, given: ParsedOptions) -> None:
    """Combine FLURM's own options, such as --retries, as on one command line."""
    added = fault_tolerance.add_options(new := JobDescription(), given)
    if new.spank_job_env:
        values = requested_options(None, job.spank_job_env).override(added).given()
        others = (entry for entry in job.spank_job_env if entry and not entry.startswith(SPANK_PREFIX))
        job.spank_job_env = [*others, SPANK_PREFIX + format_arguments(values)]
