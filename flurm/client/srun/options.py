"""srun's options and their environment variables, including those inherited from an enclosing job."""

import os
import re
from collections.abc import Mapping, Sequence

from flurm.client.errors import CommandError
from flurm.client.hostfiles import HOSTFILE_ENV_VAR, expand_hostfiles
from flurm.client.job_fields.gpus import count_gpus, gres_gpu_entries
from flurm.client.job_fields.task_layout import is_arbitrary
from flurm.client.options import ParsedOptions, flag, optional_arg, recent, with_arg
from flurm.client.sbatch.option_aliases import GRES_BINDING
from flurm.client.sbatch.options import (
    IMAGE_OPTIONS,
    collect_options,
    inherited_options,
    options_from_env,
    resolve_options,
)
from flurm.client.sbatch.request import Options
from flurm.client.steps.job_options import build_option_table
from protocol.hostlist import HostlistError, expand

_SRUN_OPTIONS = (
    *IMAGE_OPTIONS,
    with_arg("accel_bind"),
    recent(flag("async")),
    optional_arg("bcast", env_var="SLURM_BCAST"),
    with_arg("chdir", "D", env_var="SLURM_REMOTE_CWD SLURM_WORKING_DIR"),
    recent(optional_arg("compress")),
    with_arg("container", env_var="SRUN_CONTAINER SLURM_CONTAINER"),
    with_arg("cores_per_socket", env_var="SLURM_NCORES_PER_SOCKET"),
    with_arg("cpu_bind", "", "cpu-bind", "cpu_bind", env_var="SLURM_CPU_BIND", never_empty=True),
    with_arg("cpus_per_task", "c", env_var="SRUN_CPUS_PER_TASK"),
    with_arg("dependency", "d", env_var="SLURM_DEPENDENCY"),
    flag("disable_status", "X", env_var="SLURM_DISABLE_STATUS"),
    with_arg("epilog", env_var="SLURM_EPILOG"),
    with_arg("error", "e", env_var="SRUN_ERROR SLURM_STDERRMODE"),
    flag("exact", env_var="SLURM_EXACT"),
    with_arg("export", env_var="SRUN_EXPORT_ENV SLURM_EXPORT_ENV"),
    recent(optional_arg("external_launcher")),
    with_arg("gres", env_var="SLURM_STEP_GRES SLURM_GRES"),
    with_arg("het_group", "", "het-group", "pack-group"),
    recent(with_arg("ignore_signals")),
    with_arg("input", "i", env_var="SRUN_INPUT SLURM_STDINMODE"),
    flag("interactive"),
    with_arg("job_name", "J"),
    with_arg("jobid", env_var="SLURM_JOB_ID SLURM_JOBID"),
    optional_arg("kill_on_bad_exit", "K", env_var="SLURM_KILL_BAD_EXIT"),
    flag("label", "l", env_var="SLURM_LABELIO"),
    with_arg("mpi", env_var="SLURM_MPI_TYPE", never_empty=True),
    recent(with_arg("msg_timeout")),
    flag("multi_prog"),
    with_arg("nodes", "N", env_var="SLURM_JOB_NUM_NODES"),
    with_arg("ntasks", "n", env_var="SLURM_NTASKS SLURM_NPROCS"),
    with_arg("ntasks_per_core", env_var="SLURM_NTASKS_PER_CORE"),
    with_arg(
        "ntasks_per_gpu", "", "ntasks-per-gpu", "ntasks-per-tres", env_var="SLURM_NTASKS_PER_GPU", never_empty=True
    ),
    with_arg("ntasks_per_node", "", "ntasks-per-node", "tasks-per-node", env_var="SLURM_NTASKS_PER_NODE"),
    with_arg("output", "o", env_var="SRUN_OUTPUT SLURM_STDOUTMODE"),
    with_arg("segment", env_var="SRUN_SEGMENT_SIZE"),
    optional_arg("overlap", env_var="SLURM_OVERLAP"),
    recent(flag("parsable")),
    flag("preserve_env", "E"),
    with_arg("prolog", env_var="SLURM_PROLOG"),
    optional_arg("propagate"),
    optional_arg("pty"),
    flag("quit_on_interrupt"),
    recent(optional_arg("resv_ports", env_var="SLURM_RESV_PORTS")),
    with_arg("relative", "r"),
    with_arg("sockets_per_node", env_var="SLURM_NSOCKETS_PER_NODE"),
    with_arg("task_epilog", env_var="SLURM_TASK_EPILOG"),
    with_arg("task_prolog", env_var="SLURM_TASK_PROLOG"),
    flag("test_only"),
    recent(with_arg("threads", "T")),
    with_arg("tres_bind"),
    with_arg("tres_per_task"),
    flag("unbuffered", "u", env_var="SLURM_UNBUFFEREDIO"),
    with_arg("wait", "W", env_var="SLURM_WAIT"),
    flag("whole"),
)
OPTIONS = build_option_table(_SRUN_OPTIONS, "SLURM")
STEP_WIDE_OPTIONS = {
    "clusters", "disable_status", "immediate", "jobid", "kill_on_bad_exit", "mpi", "quit_on_interrupt", "test_only",
    "wait", "async", "ignore_signals", "msg_timeout", "parsable", "threads",
}  # fmt: skip
_INHERITED_OPTIONS = {
    "epilog", "exact", "export", "label", "preserve_env", "prolog", "propagate", "task_epilog", "task_prolog",
    "unbuffered",
}  # fmt: skip
"""Options that a component inherits from the previous one, in addition to those that sbatch's components inherit."""
_IGNORED_BY_LAUNCHER = ("ntasks", "cpus_", "mem", "gpu", "gres", "tres_")
"""Prefixes of the options that --external-launcher ignores. Its step has one task on each node, and all resources."""
_TRES_ENV_PATTERNS = (
    ("cpus_per_task", "SLURM_TRES_PER_TASK", r"(?:^|,)cpu[=:](\d+)"),
    ("gpus_per_task", "SLURM_TRES_PER_TASK", r"(?:^|,)gres/gpu[=:]([^,]+)"),
    ("gpu_bind", "SLURM_TRES_BIND", r"(?:^|\+)gres/gpu:([^+]+)"),
)


def effective_options(
    parsed: ParsedOptions, variables: Mapping[str, str] = os.environ, previous: Sequence[ParsedOptions] = ()
) -> Options:
    """Merge srun's command line, environment, and options inherited from `previous` components.

    Raises CommandError.
    """
    if (dict(parsed).get("overlap") or "force").lower() != "force":
        raise CommandError("srun: error: the only value that --overlap accepts is 'force'", 255)
    if not re.fullmatch("[gnv,]*", dict(parsed).get("accel_bind") or ""):
        raise CommandError("srun: error: --accel-bind accepts only g (GPUs), n (NICs) and v (verbose)", 255)
    if dict(parsed).get("cpus_per_task") and dict(parsed).get("cpus_per_gpu"):
        raise CommandError("srun: fatal: --cpus-per-task and --cpus-per-gpu are mutually exclusive")
    parsed = _drop_zero_gpus_per_task(parsed)
    env_options = _options_from_tres_env(variables) | dict(
        _drop_zero_gpus_per_task(options_from_env(variables, OPTIONS))
    )
    if "tres_per_task" not in dict(parsed):
        env_options |= _inherited_other_gres(variables, has_gpus="gpus_per_task" in env_options)
    if env_options.get("distribution") == "plane":
        env_options["distribution"] = f"plane={variables.get('SLURM_DIST_PLANESIZE', '')}"
    if "gpus" in dict(parsed) or gres_gpu_entries(dict(parsed)):
        env_options.pop("gpus_per_node", None)
    if "jobid" in env_options | dict(parsed):
        # The job exports no --sockets-per-node, and the step gets its GPUs anyway.
        env_options.pop("gpus_per_socket", None)
    if "cpus_per_task" in dict(parsed):
        env_options.pop("cpus_per_gpu", None)
    accumulated: dict[str, str | None] = {}
    for component in (*map(dict, previous), env_options | dict(parsed)):
        inherited = inherited_options(accumulated, component) | {
            name: accumulated[name] for name in accumulated.keys() & _INHERITED_OPTIONS
        }
        accumulated = inherited | component
    if "jobid" in env_options | dict(parsed):
        inherited.pop("hint", None)  # It applied to the cores of another job component.
    options = resolve_options(inherited | env_options, collect_options(parsed), "srun", OPTIONS)
    inherits_ntasks = "jobid" in options and "ntasks" not in dict(parsed)
    options = expand_hostfiles(options, "srun", variables.get(HOSTFILE_ENV_VAR), allow_fewer=inherits_ntasks)
    if "external_launcher" in options and "jobid" in options:
        options = {name: value for name, value in options.items() if not name.startswith(_IGNORED_BY_LAUNCHER)}
    return _inherit_arbitrary_nodelist(options, variables)


def inherit_cpus_per_task(options: Options, variables: Mapping[str, str]) -> dict[str, str | None]:
    """Return the options with the job's --cpus-per-task if the step is exact, as in Slurm 26.05.

    Tasks start as many threads as SLURM_CPUS_PER_TASK specifies. Other steps get all CPUs anyway.
    """
    is_exact = ("exact" in options or "exclusive" in options) and "overcommit" not in options
    per_task = variables.get("SLURM_CPUS_PER_TASK")
    return (
        {"cpus_per_task": per_task, **options}
        if per_task and is_exact and not options.get("cpus_per_gpu")
        else {**options}
    )


def _inherit_arbitrary_nodelist(options: Options, variables: Mapping[str, str]) -> Options:
    """Use the job's per-task node list for an arbitrary distribution that has none of its own."""
    if "jobid" not in options or options.get("nodelist") or not is_arbitrary(options):
        return options
    try:
        names = expand(variables.get("SLURM_ARBITRARY_NODELIST"))
    except HostlistError:
        return options
    tasks = int(text) if (text := options.get("ntasks") or "").isdecimal() else None
    return {**options, "nodelist": ",".join(names[:tasks])} if names else options


def _drop_zero_gpus_per_task(parsed: ParsedOptions) -> ParsedOptions:
    """Ignore `--gpus-per-task=0`, as Slurm 26.05 does. Launchers pass it if tasks outnumber GPUs."""
    return [
        (name, value) for name, value in parsed if not (name == "gpus_per_task" and value and not count_gpus(value))
    ]


def _options_from_tres_env(variables: Mapping[str, str]) -> dict[str, str | None]:
    """Return the options implied by the SLURM_TRES_* variables of newer sbatch and salloc releases."""
    matches = ((option, re.search(pattern, variables.get(name, ""))) for option, name, pattern in _TRES_ENV_PATTERNS)
    env_options: dict[str, str | None] = {option: match[1].replace("=", ":") for option, match in matches if match}
    if "gpus_per_task" in env_options and (env_options.get("gpu_bind") or "").startswith("per_task:"):
        del env_options["gpu_bind"]  # It is derived from the GPU count, which the command line may override.
    return env_options


def _inherited_other_gres(variables: Mapping[str, str], *, has_gpus: bool) -> dict[str, str | None]:
    """Return the job's bindings and per-task counts of GRES other than GPUs, as options.

    The counts are needed only if the step `has_gpus` per task. Otherwise the controller copies the job's request.
    """
    bindings = re.findall(rf"(?!gres/gpu:){GRES_BINDING}", variables.get("SLURM_TRES_BIND", ""))
    counts = re.findall(r"(?:^|,)(gres/(?!gpu(?:[=:,]|$))[^,]+)", variables.get("SLURM_TRES_PER_TASK", ""))
    options = {"tres_bind": "+".join(bindings), "tres_per_task": ",".join(counts) if has_gpus else ""}
    return {name: value for name, value in options.items() if value}
