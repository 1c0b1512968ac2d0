"""The transient systemd scope that holds a node's jobs.

A cgroup that enables controllers for its children cannot contain processes. If jobs lived below the daemon's service,
systemd could therefore not start a new daemon in it while a job runs. They get a delegated scope beside it instead:

    system.slice/flurmd.service             the daemon, prologs and epilogs
    system.slice/slurmstepd.scope/
        system                              the zygote, the stepds, and a `sleep` that keeps the scope active
        job_42/step_batch                   the tasks of one step

Exporters written for Slurm expect that scope's name. flurmd marks the scope that it creates, and uses
`flurmd_slurmstepd.scope` while the name belongs to slurmd or to another service.

Only root may create such a scope. Other daemons, and those without systemd, use the cgroup that was delegated to them.
"""

import contextlib
import functools
import os
import signal
import subprocess
from pathlib import Path

import structlog

from flurm.node import cgroups

TIMEOUT_S = 20.0
_SYSTEMD_RUNTIME_DIR = Path("/run/systemd/system")
_STEPD_CGROUP = "system"
_SLURM_SCOPE = "slurmstepd.scope"
_KEEPER = ("sleep", "infinity")

log = structlog.get_logger(__name__)


def job_cgroup_root() -> Path | None:
    """Return the parent cgroup for all jobs on this node, or None if there is none.

    It is the systemd scope for jobs, started if needed, or else flurmd's delegated cgroup. Raises OSError if a stopped
    scope does not start.
    """
    return ensure() or cgroups.delegated_root()


def ensure() -> Path | None:
    """Return the scope for new jobs, started if needed, or None if flurmd uses no scope. Raises OSError."""
    service = _service_with_scope()
    return _ensure_scope(service).path.parent if service else None


def own_service() -> list[Path]:
    """Return the cgroup of flurmd's service, if it uses a scope. The first releases kept their jobs there."""
    return list(filter(None, [_service_with_scope()]))


def own_scopes() -> list[Path]:
    """Return the existing scopes of flurmd's service, starting with the one for new jobs."""
    if (service := _service_with_scope()) is None:
        return []
    scopes = [path for path in _scope_paths(service) if cgroups.Cgroup(path).owner == service.name]
    unmarked = service.with_name(f"{_unit_stem(service)}-jobs.scope")  # The scope of release 0.2.0.
    return [*scopes, unmarked] if unmarked.is_dir() else scopes


def release(scope: Path) -> None:
    """End the process that keeps a scope active. systemd removes the scope when its last stepd has exited."""
    for pid in cgroups.Cgroup(scope / _STEPD_CGROUP).pids():
        with contextlib.suppress(OSError):
            if tuple(Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")[:-1]) == _KEEPER:
                os.kill(pid, signal.SIGKILL)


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
    if service is None or os.geteuid() != 0 or not is_system_service(service):
        return None
    try:
        scope = _claim_any_scope(service).path
        _ensure_scope(service)
    except OSError as error:
        log.warning("cannot create a systemd scope for jobs; they stay in the daemon's unit", error=str(error))
        return None
    if scope.name != _SLURM_SCOPE:
        log.warning(
            "another daemon has the systemd scope that exporters expect, so jobs run in a different one",
            scope=scope.name,
            remedy=f"if that daemon and its jobs are gone, run `systemctl stop {_SLURM_SCOPE}` and restart this one",
        )
    return service


def is_system_service(group: Path) -> bool:
    """Return whether a cgroup is that of a service of the system-wide systemd, not a user's."""
    if group.suffix != ".service" or not group.is_relative_to(cgroups.MOUNT):
        return False
    ancestors = group.parent.relative_to(cgroups.MOUNT).parts
    return all(name.endswith(".slice") for name in ancestors) and _SYSTEMD_RUNTIME_DIR.is_dir()


def _unit_stem(service: Path) -> str:
    return service.stem.replace("@", "-")


def _scope_paths(service: Path) -> tuple[Path, Path]:
    """Return the preferred and the fallback path of the scope for jobs, beside flurmd's `service` cgroup."""
    return service.with_name(_SLURM_SCOPE), service.with_name(f"{_unit_stem(service)}_{_SLURM_SCOPE}")


def _claim_scope(service: Path, path: Path) -> cgroups.Cgroup:
    """Return the scope at `path`, started if needed. Raises OSError, also if it belongs to another daemon."""
    scope = cgroups.Cgroup(path)
    if path.exists() and scope.owner != service.name:
        raise FileExistsError(f"{path} belongs to another daemon")
    if not _is_active(scope):
        _start_scope(service, path.name)
        scope.mark(service.name)
    return scope


def _claim_any_scope(service: Path) -> cgroups.Cgroup:
    """Return the preferred scope if it is available, or else the fallback. Raises OSError."""
    preferred, fallback = _scope_paths(service)
    try:
        return _claim_scope(service, preferred)
    except OSError:
        return _claim_scope(service, fallback)


def _is_active(scope: cgroups.Cgroup) -> bool:
    return bool(scope.read_counter("cgroup.events", "populated"))


def _ensure_scope(service: Path) -> cgroups.Cgroup:
    """Start and prepare the systemd scope for jobs as needed, and return its cgroup for stepds.

    `service` is the cgroup of flurmd's service. Raises OSError.
    """
    scopes = map(cgroups.Cgroup, _scope_paths(service))
    scope = next((scope for scope in scopes if scope.owner == service.name and _is_active(scope)), None)
    scope = scope or _claim_any_scope(service)
    stepd_cgroup = cgroups.Cgroup(scope.path / _STEPD_CGROUP)
    stepd_cgroup.create()
    for pid in scope.pids():
        stepd_cgroup.add_process(pid)
    scope.enable_controllers()
    return stepd_cgroup


def _start_scope(service: Path, name: str) -> None:
    """Create the delegated systemd scope for jobs beside flurmd's `service` cgroup.

    A background `sleep` keeps the scope active. Raises OSError if systemd-run fails or times out.
    """
    slice_name = "-.slice" if service.parent == cgroups.MOUNT else service.parent.name
    argv = [
        "systemd-run", "--scope", "--quiet", "--collect", f"--description=Jobs of {service.name}",
        f"--unit={name}", f"--slice={slice_name}",
        "--property=Delegate=yes", "--property=TasksMax=infinity",
        # Units stop in reverse order: first the daemon, then the jobs, and then their file systems and the network.
        f"--property=Before={service.name}", "--property=After=remote-fs.target network.target",
        "/bin/sh", "-c", f"{' '.join(_KEEPER)} > /dev/null 2>&1 &",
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
