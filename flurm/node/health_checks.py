"""The built-in health checks of a node: mounts, disk space, and GPU presence and errors.

A system call on a hung mount or GPU may never return. Each check therefore runs on its own thread, and one that is
still stuck from an earlier round is not started again.
"""

import os
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from functools import partial

from flurm.node.gres.health import GpuChecker
from flurm.portable.files import list_mount_points
from flurm.slurm.gres_device import GresDevice
from flurm.util.os_errors import is_resource_exhausted
from flurm.util.threads import run_in_thread
from protocol.node_health import GPU_CHECK, HealthChecks


class HealthCheckRunner:
    """The runner of successive rounds of health checks. Not thread-safe."""

    def __init__(self) -> None:
        """Start with no check in progress."""
        self._running: dict[str, Future[str | None]] = {}
        self.gpus = GpuChecker()

    def run(self, checks: HealthChecks, devices: Sequence[GresDevice] | None = None) -> tuple[str, ...]:
        """Run the checks and return their problems. `devices` are the node's GRES, which are detected by default.

        Raises OSError or RuntimeError if this process lacks threads or file descriptors, which is no result.
        """
        probes: dict[str, Callable[[], str | None]] = {
            **{f"mount {path}": partial(_check_mount, path) for path in checks.mounts},
            **{f"disk {path}": partial(_check_disk, path, checks.min_free_mib) for path in checks.disks},
        }
        if checks.gpus:
            probes[GPU_CHECK] = partial(self.gpus.check, checks, devices)
        self._running = {name: future for name, future in self._running.items() if not future.done()}
        for name in probes.keys() - self._running.keys():
            self._running[name] = run_in_thread("runs a built-in health check", probes[name])
        # Wait twice, so that a host that was suspended during one wait still gives its checks time to finish.
        for _ in range(2):
            wait([self._running[name] for name in probes], checks.timeout_s / 2)
        return tuple(f"{name}: {problem}" for name in probes if (problem := _problem_of(self._running[name])))


def _problem_of(future: Future[str | None]) -> str | None:
    try:
        return future.result() if future.done() else "not responding"
    except OSError as error:
        if is_resource_exhausted(error):
            raise
        return error.strerror or str(error)


def _check_mount(path: str) -> str | None:
    os.statvfs(path)  # Unlike stat, this triggers the automounter and always asks the file server.
    path = os.path.realpath(path)
    return None if os.path.ismount(path) or os.fsencode(path) in list_mount_points() else "not mounted"


def _check_disk(path: str, min_free_mib: int) -> str | None:
    usage = os.statvfs(path)
    if usage.f_flag & os.ST_RDONLY:
        return "read-only"
    if (free_mib := usage.f_bavail * usage.f_frsize >> 20) < min_free_mib:
        return f"{free_mib} MiB free, {min_free_mib} MiB required"
    return "no free inodes" if usage.f_files and not usage.f_favail else None
