"""A batch job's environment: the caller's variables as selected by `--export`, plus sbatch's own.

sbatch's variables record where the job was submitted and what it requested. Resource limits reach the node as
SLURM_RLIMIT_*.
"""

import os
import resource
import socket
import threading
from collections.abc import Mapping
from pathlib import Path

from flurm.client import caller
from flurm.client.errors import CommandError
from flurm.util.lazy_pattern import lazy_pattern

_LIMITS = ("CPU", "FSIZE", "DATA", "STACK", "CORE", "RSS", "NPROC", "NOFILE", "MEMLOCK", "AS")
_UNLIMITED = (1 << 64) - 1
_ENV_VAR_BY_OPTION = {
    "acctg_freq": "SLURM_ACCTG_FREQ",
    "container": "SLURM_CONTAINER",
    "dependency": "SLURM_JOB_DEPENDENCY",
    "gpu_bind": "SLURM_GPU_BIND",
    "gpu_freq": "SLURM_GPU_FREQ",
    "open_mode": "SLURM_OPEN_MODE",
}
_EXPORT_ITEM = lazy_pattern(r"""(?:'[^']*'|"[^"]*"|[^,])+""")
_GET_USER_ENV_VALUE = lazy_pattern(r"\d*([LSls].*)?")
_RESOURCE_ENV_PREFIXES = ("SLURM_GPUS", "SLURM_CPUS_PER_GPU", "SLURM_NTASKS_PER_GPU", "SLURM_MEM_PER_", "SLURM_TRES_")
_TASK_ENV_PREFIXES = (
    "SLURM_NTASKS", "SLURM_NPROCS", "SLURM_CPUS_PER_TASK", "SLURM_THREADS_PER_CORE",
    "SLURM_DISTRIBUTION", "SLURM_DIST_PLANESIZE",
)  # fmt: skip
_umask_lock = threading.Lock()
"""Reading the umask requires setting and restoring it. No other thread may read it or fork in between."""
os.register_at_fork(before=_umask_lock.acquire, after_in_parent=_umask_lock.release, after_in_child=_umask_lock.release)


def without_job_resource_env(environment: Mapping[str, str]) -> dict[str, str]:
    """Drop an enclosing job's GPU, memory and TRES variables, which srun would apply to the new job."""
    stale = _RESOURCE_ENV_PREFIXES if "SLURM_JOB_ID" in environment else ()
    return {name: value for name, value in environment.items() if not name.startswith(stale)}


def without_job_task_env(environment: Mapping[str, str]) -> dict[str, str]:
    """Drop an enclosing job's task and CPU binding variables, which srun would apply to the new job.

    sbatch itself passes them on, as Slurm's does.
    """
    stale = (
        *(_TASK_ENV_PREFIXES if "SLURM_JOB_ID" in environment else ()),
        *(["SLURM_CPU_BIND"] if "SLURM_STEP_ID" in environment else ()),
    )
    return {name: value for name, value in environment.items() if not name.startswith(stale)}


def exported_env(environment: Mapping[str, str], export: str | None) -> dict[str, str]:
    """Return the caller's variables that `--export` passes to the job.

    `NAME=value` sets a variable, and a quoted comma is part of the value. SLURM_* and FLURM_CONF are always included.
    """
    environment = {**environment, **(config_env := flurm_conf_env(environment))}
    items = _EXPORT_ITEM.findall("ALL" if export is None else export)
    if "ALL" in [item.upper() for item in items]:
        selected = dict(environment)
    else:
        selected = {name: value for name, value in environment.items() if name.startswith("SLURM_")} | config_env
    for item in items:
        name, equals, value = item.partition("=")
        if equals:
            selected[name] = value
        elif name in environment:
            selected[name] = environment[name]
    return selected


def flurm_conf_env(environment: Mapping[str, str]) -> dict[str, str]:
    """Return FLURM_CONF, if set, as an absolute path so that the job's commands use the same cluster."""
    path = environment.get("FLURM_CONF")
    return {"FLURM_CONF": os.path.abspath(path)} if path else {}  # noqa: PTH100


def read_export_file(path_or_fd: str) -> dict[str, str]:
    """Read NUL-terminated `NAME=value` entries from a path or a file descriptor number."""
    try:
        if path_or_fd.isdecimal() and int(path_or_fd) > 2:
            caller.require_own_process()
            with os.fdopen(int(path_or_fd), "rb", closefd=False) as file:
                text = file.read()
        else:
            text = Path(path_or_fd).read_bytes()
    except OSError:
        raise CommandError(f"sbatch: error: Could not open user environment file {path_or_fd}") from None
    pairs = (item.partition("=") for item in text.decode(errors="surrogateescape").split("\0"))
    return {name: value for name, equals, value in pairs if equals}


def submission_env(options: Mapping[str, str | None], job_name: str, tasks: int | None) -> dict[str, str]:
    """Return the variables that sbatch itself sets."""
    env = option_env(options, job_name, tasks)
    if "get_user_env" not in options and "export_file" not in options:
        env |= _rlimit_env(options)
    with _umask_lock:
        mask = os.umask(0o022)
        os.umask(mask)
    env |= {
        "SLURM_PRIO_PROCESS": str(os.getpriority(os.PRIO_PROCESS, 0)),
        "SLURM_SUBMIT_DIR": str(Path.cwd()),
        "SLURM_SUBMIT_HOST": socket.gethostname().partition(".")[0],
        "SLURM_UMASK": os.environ.get("SLURM_UMASK") or f"{mask:04o}",
    }
    return env


def option_env(options: Mapping[str, str | None], job_name: str, tasks: int | None) -> dict[str, str]:
    """Return sbatch's variables that depend only on the options, not on the submitting process."""
    env: dict[str, str] = {}
    for dest, name in _ENV_VAR_BY_OPTION.items():
        if (value := options.get(dest)) is not None:
            env[name] = value[:1].lower() if dest == "open_mode" else value
    if "export_file" not in options:
        env["SLURM_JOB_NAME"] = job_name
    export = options.get("export")
    if export is not None and export != "ALL":
        if export.upper() != "NIL":
            env["SLURM_GET_USER_ENV"] = "1"
        if "export_file" not in options:
            env["SLURM_EXPORT_ENV"] = export
    if "get_user_env" in options:
        if not _GET_USER_ENV_VALUE.fullmatch(options["get_user_env"] or ""):
            raise CommandError("sbatch: error: Invalid --get-user-env specification", 255)
        env["SLURM_GET_USER_ENV"] = "1"
    if cpus := options.get("cpus_per_task"):
        env["SLURM_CPUS_PER_TASK"] = cpus
    if tasks is not None:
        env["SLURM_NPROCS"] = env["SLURM_NTASKS"] = str(tasks)
    for dest in ("ntasks_per_node", "ntasks_per_socket", "ntasks_per_core", "threads_per_core"):
        if value := options.get(dest):
            env[f"SLURM_{dest.upper()}"] = value
    return env


def _rlimit_env(options: Mapping[str, str | None]) -> dict[str, str]:
    """Return the SLURM_RLIMIT_* variables. Limits requested with --propagate get a `U` prefix."""
    if "propagate" not in options:
        return {f"SLURM_RLIMIT_{name}": _format_soft_limit(getattr(resource, f"RLIMIT_{name}")) for name in _LIMITS}
    value = options["propagate"] or "ALL"
    names = {"ALL": _LIMITS, "NONE": ()}.get(value.upper()) or [item for item in value.split(",") if value != "NONE"]
    if invalid := [item for item in names if item not in _LIMITS]:
        raise CommandError(
            f"sbatch: error: Bad rlimit name: {invalid[0]}\nsbatch: error: --propagate={value} is not valid."
        )
    return {f"SLURM_RLIMIT_{name}": f"U{_format_soft_limit(getattr(resource, f'RLIMIT_{name}'))}" for name in names}


def _format_soft_limit(rlimit: int) -> str:
    """Format this process's soft limit for an RLIMIT_* resource as a number, 2**64-1 if unlimited."""
    soft, _ = resource.getrlimit(rlimit)
    return str(_UNLIMITED if soft == resource.RLIM_INFINITY else soft)
