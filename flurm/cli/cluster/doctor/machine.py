"""Doctor checks of this host's hardware, resource limits and FLURM's directories."""

import os
import platform
import resource
import shutil
import stat
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil

from flurm import __version__
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, failure, note, ok, warning
from flurm.config import Config, ConfigError, Machine, detect_machine
from flurm.config.discovery import CONTROL_SOCKET
from flurm.node.daemon_startup import check_spool_allows_exec
from flurm.node.tunnels import sshd
from flurm.portable import IS_LINUX
from flurm.portable.sockets import MAX_SOCKET_PATH_BYTES

LOW_DISK_MIB = 1024
MIN_OPEN_FILES = 1024
_IN_MEMORY = ("tmpfs", "ramfs")


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on the operating system, installation, node size, file limit and directories."""
    config, machine = context.config, detect_machine()
    system = f"{platform.system()} {platform.release()}, {machine.cpus} CPUs, {machine.memory_mib} MiB"
    yield ok(f"{system}; FLURM {__version__} on Python {platform.python_version()}")
    if not IS_LINUX:
        yield note(
            "this is not Linux: CPU binding and multiple controllers are not supported",
            "see docs/getting-started/install.md",
        )
    if not machine.is_root:
        yield note(
            f"a cluster started by {machine.user} can only run jobs of {machine.user}",
            "start the cluster as root to serve all users",
        )
    else:
        yield from check_install_permissions(Path(sys.executable), Path(__file__))
    yield from _check_node_size(config, machine)
    if 0 <= (max_files := resource.getrlimit(resource.RLIMIT_NOFILE)[1]) < MIN_OPEN_FILES:
        yield warning(
            f"the limit on open files is only {max_files} per process",
            "raise `ulimit -Hn`, or LimitNOFILE of the service",
        )
    directories = {"state_dir": config.state_dir, "log_dir": config.log_dir, "spool_dir": config.spool_dir}
    is_drop_in_node = context.is_node_only and config.source is None  # Only the controller uses StateSaveLocation.
    skip_directories = is_drop_in_node or (
        context.is_served and context.status is None and config.host_role != "controller"
    )
    for key, path in {} if skip_directories else directories.items():
        if key == "state_dir" or not Path(path).is_relative_to(config.state_dir):
            yield _check_directory(key, Path(path))
    if config.embedded_node or context.is_node_only:
        yield from _check_spool_executable(config)
        if sshd.find_program() is None:
            yield note("this node has no sshd, which `flurm ssh` and `flurm dev` need", sshd.INSTALL_ADVICE)


def check_install_permissions(*files: Path) -> Iterator[Finding]:
    """Yield a finding for the first parent directory of `files` that only root may enter.

    Installing with umask 027 creates such directories.
    """
    for directory in (parent for file in files for parent in reversed(file.resolve().parents)):
        info = directory.stat()
        if not info.st_mode & stat.S_IXOTH and not (info.st_gid and info.st_mode & stat.S_IXGRP):
            make_finding = note if directory == Path.home() else warning
            yield make_finding(
                f"other users cannot run this FLURM installation: they may not enter {directory}",
                "reinstall FLURM with `umask 022` in a directory that all users can read; see "
                "docs/getting-started/install.md",
            )
            return


def _check_spool_executable(config: Config) -> Iterator[Finding]:
    """Yield a failure if batch scripts cannot run because the spool directory is mounted noexec."""
    try:
        check_spool_allows_exec(config, Path(config.slurmd.spool_dir))
    except ConfigError:
        yield failure(
            f"{config.slurmd.spool_dir} is mounted noexec, so batch scripts cannot run",
            "set spool_dir to a directory on a different file system",
        )


def _check_node_size(config: Config, machine: Machine) -> Iterator[Finding]:
    """Yield a warning if this node is configured with more CPUs or memory than it has."""
    node = config.node(config.slurmd.node_name)
    if node is None:
        return
    percent = config.min_memory_percent(is_cloud=node.state.upper() == "CLOUD")
    if node.cpus > machine.cpus or percent * node.real_memory_mib > 100 * machine.memory_mib:
        yield warning(
            f"node {node.name} is configured with {node.cpus} CPUs and {node.real_memory_mib} MiB, which is more than "
            "this machine has",
            "run `flurm nodes detect` to print a node definition that matches the hardware",
        )


def _check_directory(key: str, path: Path) -> Finding:
    """Check that the directory of the setting `key` is writable, has free space and suits its purpose."""
    label = f"{key} {path}"
    nearest = next(candidate for candidate in (path, *path.parents) if os.access(candidate, os.F_OK))
    if not nearest.is_dir():
        return failure(f"{label}: {nearest} is a file, not a directory", f"set {key} to a different directory")
    if not os.access(nearest, os.W_OK | os.X_OK):
        return failure(
            f"{label}: this user may not write in {nearest}",
            f"run FLURM as the directory's owner, or set {key} to a different directory",
        )
    if key == "state_dir" and len(os.fsencode(path / CONTROL_SOCKET)) > MAX_SOCKET_PATH_BYTES:
        max_bytes = MAX_SOCKET_PATH_BYTES - len(CONTROL_SOCKET) - 1
        return failure(
            f"{label}: the path is too long for the control socket",
            f"set state_dir to a path of at most {max_bytes} bytes",
        )
    free_mib = shutil.disk_usage(nearest).free >> 20
    if free_mib < LOW_DISK_MIB:
        make_finding = warning if free_mib else failure
        return make_finding(
            f"{label}: only {free_mib} MiB free; new jobs are rejected when the disk is full",
            f"free some disk space, or set {key} to a different directory",
        )
    if key == "state_dir" and _file_system_type(nearest) in _IN_MEMORY:
        return warning(
            f"{label} is on an in-memory file system, so a reboot loses all jobs",
            "set state_dir to a directory on a disk",
        )
    return ok(f"{label}: {free_mib >> 10} GiB free")


def _file_system_type(path: Path) -> str:
    """Return the type of the file system that holds `path`, such as "tmpfs", or "" if unknown."""
    real = path.resolve()
    mounts = [mount for mount in psutil.disk_partitions(all=True) if real.is_relative_to(mount.mountpoint)]
    return max(reversed(mounts), key=lambda mount: len(mount.mountpoint)).fstype if mounts else ""
