"""What sbatch puts into a job's environment: the caller's variables as `--export` wants them, and its own.

Its own tell the job where it was submitted and what was asked for; the limits travel as SLURM_RLIMIT_* for the node.
"""

from __future__ import annotations

import os
import re
import resource
import socket
import threading
from collections.abc import Mapping
from pathlib import Path

from flurm.client.errors import CommandError

__all__ = [
    "asked_variables",
    "exported",
    "for_another_job",
    "from_file",
    "naming_the_cluster",
    "own_variables",
    "without_tasks",
]

_LIMITS = ("CPU", "FSIZE", "DATA", "STACK", "CORE", "RSS", "NPROC", "NOFILE", "MEMLOCK", "AS")
_UNLIMITED = (1 << 64) - 1
_FROM_OPTIONS = {
    "acctg_freq": "SLURM_ACCTG_FREQ",
    "container": "SLURM_CONTAINER",
    "dependency": "SLURM_JOB_DEPENDENCY",
    "gpu_bind": "SLURM_GPU_BIND",
    "gpu_freq": "SLURM_GPU_FREQ",
    "open_mode": "SLURM_OPEN_MODE",
}
_WORD = re.compile(r"""(?:'[^']*'|"[^"]*"|[^,])+""")
_LOGIN = re.compile(r"\d*[LSls]?")
_OF_ITS_SIZE = ("SLURM_GPUS", "SLURM_CPUS_PER_GPU", "SLURM_NTASKS_PER_GPU", "SLURM_MEM_PER_", "SLURM_TRES_")
_OF_ITS_TASKS = (
    "SLURM_NTASKS", "SLURM_NPROCS", "SLURM_CPUS_PER_TASK", "SLURM_THREADS_PER_CORE",
    "SLURM_DISTRIBUTION", "SLURM_DIST_PLANESIZE",
)  # fmt: skip
_umask = threading.Lock()
"""To read the umask is to set it and to put it back: no other thread reads it meanwhile, and none forks."""
os.register_at_fork(before=_umask.acquire, after_in_parent=_umask.release, after_in_child=_umask.release)


def for_another_job(environment: Mapping[str, str]) -> dict[str, str]:
    """Within a job, without what tells of its GPUs and memory: srun would ask the next job for those."""
    stale = _OF_ITS_SIZE if "SLURM_JOB_ID" in environment else ()
    return {name: value for name, value in environment.items() if not name.startswith(stale)}


def without_tasks(environment: Mapping[str, str]) -> dict[str, str]:
    """Within a job, without what tells of its tasks, and of the CPUs that this one is bound to. sbatch hands these on,
    as Slurm's does, and srun then asks the next job for them."""
    stale = (
        *(_OF_ITS_TASKS if "SLURM_JOB_ID" in environment else ()),
        *(["SLURM_CPU_BIND"] if "SLURM_STEP_ID" in environment else ()),
    )
    return {name: value for name, value in environment.items() if not name.startswith(stale)}


def exported(environment: Mapping[str, str], export: str | None) -> dict[str, str]:
    """The caller's variables that the job gets; `NAME=value` sets one, and a comma in quotes is part of it. Slurm's
    own always come along, and so does what `naming_the_cluster` gives."""
    environment = {**environment, **(naming := naming_the_cluster(environment))}
    words = _WORD.findall("ALL" if export is None else export)
    if "ALL" in [word.upper() for word in words]:
        chosen = dict(environment)
    else:
        chosen = {name: value for name, value in environment.items() if name.startswith("SLURM_")} | naming
    for word in words:
        name, equals, value = word.partition("=")
        if equals:
            chosen[name] = value
        elif name in environment:
            chosen[name] = environment[name]
    return chosen


def naming_the_cluster(environment: Mapping[str, str]) -> dict[str, str]:
    """The caller's FLURM_CONF, with its whole path: the job's commands are to mean the same cluster."""
    named = environment.get("FLURM_CONF")
    return {"FLURM_CONF": os.path.abspath(named)} if named else {}  # noqa: PTH100


def from_file(where: str) -> dict[str, str]:
    """The variables in a file, or behind the number of an open one: `NAME=value`, with a zero byte after each."""
    try:
        if where.isdecimal() and int(where) > 2:
            with os.fdopen(int(where), "rb", closefd=False) as opened:
                text = opened.read()
        else:
            text = Path(where).read_bytes()
    except OSError:
        raise CommandError(f"sbatch: error: Could not open user environment file {where}") from None
    pairs = (each.partition("=") for each in text.decode(errors="surrogateescape").split("\0"))
    return {name: value for name, equals, value in pairs if equals}


def own_variables(options: Mapping[str, str | None], job_name: str, tasks: int | None) -> dict[str, str]:
    """The variables that sbatch itself sets."""
    own = asked_variables(options, job_name, tasks)
    if "get_user_env" not in options and "export_file" not in options:
        own |= _limits(options)
    with _umask:
        mask = os.umask(0o022)
        os.umask(mask)
    own |= {
        "SLURM_PRIO_PROCESS": str(os.getpriority(os.PRIO_PROCESS, 0)),
        "SLURM_SUBMIT_DIR": str(Path.cwd()),
        "SLURM_SUBMIT_HOST": socket.gethostname().partition(".")[0],
        "SLURM_UMASK": os.environ.get("SLURM_UMASK") or f"{mask:04o}",
    }
    return own


def asked_variables(options: Mapping[str, str | None], job_name: str, tasks: int | None) -> dict[str, str]:
    """Those of them that say nothing of this process."""
    own: dict[str, str] = {}
    for dest, name in _FROM_OPTIONS.items():
        if (value := options.get(dest)) is not None:
            own[name] = value[:1].lower() if dest == "open_mode" else value
    if "export_file" not in options:
        own["SLURM_JOB_NAME"] = job_name
    export = options.get("export")
    if export is not None and export != "ALL":
        if export.upper() != "NIL":
            own["SLURM_GET_USER_ENV"] = "1"
        if "export_file" not in options:
            own["SLURM_EXPORT_ENV"] = export
    if "get_user_env" in options:
        if not _LOGIN.fullmatch(options["get_user_env"] or ""):
            raise CommandError("sbatch: error: Invalid --get-user-env specification", 255)
        own["SLURM_GET_USER_ENV"] = "1"
    if cpus := options.get("cpus_per_task"):
        own["SLURM_CPUS_PER_TASK"] = cpus
    if tasks is not None:
        own["SLURM_NPROCS"] = own["SLURM_NTASKS"] = str(tasks)
    for dest in ("ntasks_per_node", "ntasks_per_socket", "ntasks_per_core", "threads_per_core"):
        if value := options.get(dest):
            own[f"SLURM_{dest.upper()}"] = value
    return own


def _limits(options: Mapping[str, str | None]) -> dict[str, str]:
    """The limits of the shell that the job is to have; those that --propagate names are marked as asked for."""
    if "propagate" not in options:
        return {f"SLURM_RLIMIT_{name}": _limit(getattr(resource, f"RLIMIT_{name}")) for name in _LIMITS}
    given = options["propagate"] or "ALL"
    named = {"ALL": _LIMITS, "NONE": ()}.get(given.upper()) or [each for each in given.split(",") if given != "NONE"]
    if wrong := [each for each in named if each not in _LIMITS]:
        raise CommandError(
            f"sbatch: error: Bad rlimit name: {wrong[0]}\nsbatch: error: --propagate={given} is not valid."
        )
    return {f"SLURM_RLIMIT_{name}": f"U{_limit(getattr(resource, f'RLIMIT_{name}'))}" for name in named}


def _limit(which: int) -> str:
    soft, _ = resource.getrlimit(which)
    return str(_UNLIMITED if soft == resource.RLIM_INFINITY else soft)
