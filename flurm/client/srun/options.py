"""srun's options, and the variables that stand for them: within a job those that tell of the job."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence

from flurm.client.errors import CommandError
from flurm.client.hostfiles import VARIABLE, with_hostfiles
from flurm.client.job_fields.gpus import gpus_in, gpus_of_gres
from flurm.client.job_fields.layout import is_arbitrary
from flurm.client.options import Given, flag, maybe, takes
from flurm.client.sbatch.options import from_environment, gathered, handed_on, settled
from flurm.client.sbatch.request import Options
from flurm.client.steps.asking import options_with
from protocol.hostlist import HostlistError, expand

__all__ = ["OF_ALL_PARTS", "OPTIONS", "in_force", "with_the_jobs_cpus"]

_OF_SRUN = (
    maybe("bcast", variable="SLURM_BCAST"),
    takes("chdir", "D", variable="SLURM_REMOTE_CWD SLURM_WORKING_DIR"),
    takes("container", variable="SRUN_CONTAINER SLURM_CONTAINER"),
    takes("cores_per_socket", variable="SLURM_NCORES_PER_SOCKET"),
    takes("cpu_bind", "", "cpu-bind", "cpu_bind", variable="SLURM_CPU_BIND", never_empty=True),
    takes("cpus_per_task", "c", variable="SRUN_CPUS_PER_TASK"),
    takes("dependency", "d", variable="SLURM_DEPENDENCY"),
    flag("disable_status", "X", variable="SLURM_DISABLE_STATUS"),
    takes("epilog", variable="SLURM_EPILOG"),
    takes("error", "e", variable="SRUN_ERROR SLURM_STDERRMODE"),
    flag("exact", variable="SLURM_EXACT"),
    takes("export", variable="SRUN_EXPORT_ENV SLURM_EXPORT_ENV"),
    takes("gres", variable="SLURM_STEP_GRES SLURM_GRES"),
    takes("het_group", "", "het-group", "pack-group"),
    takes("input", "i", variable="SRUN_INPUT SLURM_STDINMODE"),
    flag("interactive"),
    takes("job_name", "J"),
    takes("jobid", variable="SLURM_JOB_ID SLURM_JOBID"),
    maybe("kill_on_bad_exit", "K", variable="SLURM_KILL_BAD_EXIT"),
    flag("label", "l", variable="SLURM_LABELIO"),
    takes("mpi", variable="SLURM_MPI_TYPE", never_empty=True),
    flag("multi_prog"),
    takes("nodes", "N", variable="SLURM_JOB_NUM_NODES"),
    takes("ntasks", "n", variable="SLURM_NTASKS SLURM_NPROCS"),
    takes("ntasks_per_core", variable="SLURM_NTASKS_PER_CORE"),
    takes("ntasks_per_gpu", "", "ntasks-per-gpu", "ntasks-per-tres", variable="SLURM_NTASKS_PER_GPU", never_empty=True),
    takes("ntasks_per_node", "", "ntasks-per-node", "tasks-per-node", variable="SLURM_NTASKS_PER_NODE"),
    takes("output", "o", variable="SRUN_OUTPUT SLURM_STDOUTMODE"),
    maybe("overlap", variable="SLURM_OVERLAP"),
    flag("preserve_env", "E"),
    takes("prolog", variable="SLURM_PROLOG"),
    maybe("propagate"),
    maybe("pty"),
    flag("quit_on_interrupt"),
    takes("relative", "r"),
    takes("sockets_per_node", variable="SLURM_NSOCKETS_PER_NODE"),
    takes("task_epilog", variable="SLURM_TASK_EPILOG"),
    takes("task_prolog", variable="SLURM_TASK_PROLOG"),
    flag("test_only"),
    flag("unbuffered", "u", variable="SLURM_UNBUFFEREDIO"),
    takes("wait", "W", variable="SLURM_WAIT"),
    flag("whole"),
)
OPTIONS = options_with(_OF_SRUN, "SLURM")
OF_ALL_PARTS = {
    "clusters", "disable_status", "immediate", "jobid", "kill_on_bad_exit", "mpi", "quit_on_interrupt", "test_only",
    "wait",
}  # fmt: skip
_HANDED_ON = {
    "epilog", "exact", "export", "label", "preserve_env", "prolog", "propagate", "task_epilog", "task_prolog",
    "unbuffered",
}  # fmt: skip
"""From one part to the next, beside those that sbatch hands on."""
_NEWER = (
    ("cpus_per_task", "SLURM_TRES_PER_TASK", r"(?:^|,)cpu[=:](\d+)"),
    ("gpus_per_task", "SLURM_TRES_PER_TASK", r"(?:^|,)gres/gpu[=:]([^,]+)"),
    ("gpu_bind", "SLURM_TRES_BIND", r"(?:^|\+)gres/gpu:([^+]+)"),
)


def in_force(given: Given, variables: Mapping[str, str] = os.environ, before: Sequence[Given] = ()) -> Options:
    """What was typed, what variables say of the rest, and what is left of that which was typed for the parts `before`.
    Raises CommandError."""
    if (dict(given).get("overlap") or "force").lower() != "force":
        raise CommandError("srun: error: the only value that --overlap accepts is 'force'", 255)
    if dict(given).get("cpus_per_task") and dict(given).get("cpus_per_gpu"):
        raise CommandError("srun: fatal: --cpus-per-task and --cpus-per-gpu are mutually exclusive")
    given = _meant(given)
    told = _told_by_newer(variables) | dict(_meant(from_environment(variables, OPTIONS)))
    if told.get("distribution") == "plane":
        told["distribution"] = f"plane={variables.get('SLURM_DIST_PLANESIZE', '')}"
    if "gpus" in dict(given) or gpus_of_gres(dict(given)):
        told.pop("gpus_per_node", None)
    if "jobid" in told | dict(given):
        told.pop("gpus_per_socket", None)  # the job's: it tells no --sockets-per-node, and a step has its cards anyway
    if "cpus_per_task" in dict(given):
        told.pop("cpus_per_gpu", None)
    kept: dict[str, str | None] = {}
    for own in (*map(dict, before), told | dict(given)):
        handed = handed_on(kept, own) | {name: kept[name] for name in kept.keys() & _HANDED_ON}
        kept = handed | own
    if "jobid" in told | dict(given):
        handed.pop("hint", None)  # it was about the cores of another part of the job
    options = settled(handed | told, gathered(given), "srun", OPTIONS)
    are_the_jobs_tasks = "jobid" in options and "ntasks" not in dict(given)
    options = with_hostfiles(options, "srun", variables.get(VARIABLE), may_have_fewer=are_the_jobs_tasks)
    return _with_the_jobs_list(options, variables)


def with_the_jobs_cpus(options: Options, variables: Mapping[str, str]) -> dict[str, str | None]:
    """A step that is to have no more than its tasks want has the job's --cpus-per-task, as in Slurm 26.05:
    tasks start as many threads as that variable says. Other steps have all CPUs anyway."""
    is_exact = ("exact" in options or "exclusive" in options) and "overcommit" not in options
    each = variables.get("SLURM_CPUS_PER_TASK")
    return {"cpus_per_task": each, **options} if each and is_exact and not options.get("cpus_per_gpu") else {**options}


def _with_the_jobs_list(options: Options, variables: Mapping[str, str]) -> Options:
    """A step with --distribution=arbitrary that names no nodes has those that its job named for its tasks."""
    if "jobid" not in options or options.get("nodelist") or not is_arbitrary(options):
        return options
    try:
        names = expand(variables.get("SLURM_ARBITRARY_NODELIST"))
    except HostlistError:
        return options
    tasks = int(text) if (text := options.get("ntasks") or "").isdecimal() else None
    return {**options, "nodelist": ",".join(names[:tasks])} if names else options


def _meant(given: Given) -> Given:
    """`--gpus-per-task=0` says nothing, as with Slurm 26.05: launchers write it for fewer cards than tasks."""
    return [(name, value) for name, value in given if not (name == "gpus_per_task" and value and not gpus_in(value))]


def _told_by_newer(variables: Mapping[str, str]) -> dict[str, str | None]:
    """The options of a job that Slurm's newer sbatch or salloc has made, which name them by other variables."""
    found = ((option, re.search(pattern, variables.get(name, ""))) for option, name, pattern in _NEWER)
    told: dict[str, str | None] = {option: match[1].replace("=", ":") for option, match in found if match}
    if "gpus_per_task" in told and (told.get("gpu_bind") or "").startswith("per_task:"):
        del told["gpu_bind"]  # it follows from the number, also from one that is typed
    return told
