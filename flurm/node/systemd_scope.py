"""The transient systemd scope that holds a node's jobs.

A cgroup that enables controllers for its children cannot contain processes. If jobs lived below the daemon's service,
systemd could therefore not start a new daemon in it while a job runs. They get a delegated scope beside it instead:

    system.slice/flurmd.service             the daemon, prologs and epilogs
    system.slice/flurmd-jobs.scope/
        system                              the zygote, the stepds, and a `sleep` that keeps the scope active
        flurm-job42/job00042.0.batch        the tasks of one step

Only root may create such a scope. Other daemons, and those without systemd, use the cgroup that was delegated to them.
"""

from __future__ import annotations

import functools
import os
import subprocess
from pathlib import Path

import structlog

from flurm.node import cgroups

__all__ = ["attach", "job_cgroup_root"]

TIMEOUT_S = 20.0
_SYSTEMD_RUNTIME_DIR = Path("/run/systemd/system")
_STEPD_CGROUP = "system"

log = structlog.get_logger(__name__)


def job_cgroup_root() -> Path | None:
    """Return the parent cgroup for all jobs on this node, or None if there is none.

    It is the systemd scope for jobs, started if needed, or else flurmd's delegated cgroup. Raises OSError if a stopped
    scope does not start.
    """
    service = _service_with_scope()
    return _ensure_scope(service).path.parent if service else cgroups.delegated_root()


def attach(pid: int) -> None:
    """Move a process into the systemd scope for jobs, if flurmd uses one.

    A scope that was stopped is started again.
    """
    if service := _service_with_scope():
        try:
            _ensure_scope(service).add_process(pid)
        except OSError as error:
            log.error("cannot enter the systemd scope for jobs; restart the node daemon", error=str(error))


@functools.cache
def _service_with_scope() -> Path | None:
    """Start the systemd scope for jobs and return the cgroup of flurmd's own service.

    Return None if no scope could be started. This is decided once.
    """
    service = cgroups.delegated_root(enable_controllers=False)
    if service is None or os.geteuid() != 0 or not _is_system_service(service):
        return None
    try:
        _ensure_scope(service)
    except OSError as error:
        log.warning("cannot create a systemd scope for jobs; they stay in the daemon's unit", error=str(error))
        return None
    return service


def _is_system_service(group: Path) -> bool:
    """Return whether a cgroup is that of a service of the system-wide systemd, not a user's."""
    ancestors = group.parent.relative_to(cgroups.MOUNT).parts
    in_slice = all(name.endswith(".slice") for name in ancestors)
    return group.suffix == ".service" and in_slice and _SYSTEMD_RUNTIME_DIR.is_dir()


def _scope_path(service: Path) -> Path:
    """Return the cgroup path of the systemd scope for jobs, which is beside flurmd's `service` cgroup."""
    return service.with_name(f"{service.stem.replace('@', '-')}-jobs.scope")


def _ensure_scope(service: Path) -> cgroups.Cgroup:
    """Start and prepare the systemd scope for jobs as needed, and return its cgroup for stepds.

    `service` is the cgroup of flurmd's service. Raises OSError.
    """
    scope = cgroups.Cgroup(_scope_path(service))
    if not scope.read_counter("cgroup.events", "populated"):
        _start_scope(service)
    stepd_cgroup = cgroups.Cgroup(scope.path / _STEPD_CGROUP)
    stepd_cgroup.path.mkdir(exist_ok=True)
    for pid in scope.pids():
        stepd_cgroup.add_process(pid)
    scope.enable_controllers()
    return stepd_cgroup


def _start_scope(service: Path) -> None:
    """Create the delegated systemd scope for jobs beside flurmd's `service` cgroup.

    A background `sleep` keeps the scope active. Raises OSError if systemd-run fails or times out.
    """
    slice_name = "-.slice" if service.parent == cgroups.MOUNT else service.parent.name
    argv = [
        "systemd-run", "--scope", "--quiet", "--collect", f"--description=Jobs of {service.name}",
        f"--unit={_scope_path(service).name}", f"--slice={slice_name}",
        "--property=Delegate=yes", "--property=TasksMax=infinity",
        # Units stop in reverse order: first the daemon, then the jobs, and then their file systems and the network.
        f"--property=Before={service.name}", "--property=After=remote-fs.target network.target",
        "/bin/sh", "-c", "sleep infinity > /dev/null 2>&1 &",
    ]  # fmt: skip
    try:
        result = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, cwd="/", env={"PATH": os.defpath},
            start_new_session=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired as error:
        raise TimeoutError(f"systemd-run did not finish within {TIMEOUT_S:g} s") from error
    if result.returncode:
        raise OSError(f"systemd-run failed: {result.stderr.decode(errors='replace').strip()}")
