"""The machine: what it has, whether it is what the configuration says, and the directories that FLURM writes to."""

from __future__ import annotations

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
from flurm.cli.doctor.findings import Finding, failure, note, ok, warning
from flurm.cli.doctor.place import Place
from flurm.config import Config, ConfigError, Machine, this_machine
from flurm.config.nearby import CONTROL_SOCKET
from flurm.node.daemon import check_scripts_run
from flurm.portable import IS_LINUX
from flurm.portable.sockets import LONGEST_PATH

LOW_DISK_MIB = 1024
FEW_FILES = 1024
_IN_MEMORY = ("tmpfs", "ramfs")


def check(place: Place) -> Iterator[Finding]:
    """Findings about the machine."""
    config, it = place.config, this_machine()
    system = f"{platform.system()} {platform.release()}, {it.cpus} CPUs, {it.memory_mib} MiB"
    yield ok(f"{system}; FLURM {__version__} on Python {platform.python_version()}")
    if not IS_LINUX:
        yield note(
            "this is not Linux: CPU binding and multiple controllers are not supported",
            "see docs/getting-started/install.md",
        )
    if not it.is_root:
        yield note(
            f"a cluster started by {it.user} can only run jobs of {it.user}",
            "start the cluster as root to serve all users",
        )
    else:
        yield from closed_to_users(Path(sys.executable), Path(__file__))
    yield from _size(config, it)
    if 0 <= (most := resource.getrlimit(resource.RLIMIT_NOFILE)[1]) < FEW_FILES:
        yield warning(
            f"the limit on open files is only {most} per process", "raise `ulimit -Hn`, or LimitNOFILE of the service"
        )
    places = {"state_dir": config.state_dir, "log_dir": config.log_dir, "spool_dir": config.spool_dir}
    is_sites_node = place.is_node_alone and config.source is None  # StateSaveLocation is the controller's
    is_anothers = is_sites_node or (place.is_served and place.status is None)
    for key, path in {} if is_anothers else places.items():
        if key == "state_dir" or not Path(path).is_relative_to(config.state_dir):
            yield _directory(key, Path(path))
    if config.embedded_node or place.is_node_alone:
        yield from _spool(config)


def closed_to_users(*files: Path) -> Iterator[Finding]:
    """The first directory on the way to FLURM's files that only root may enter, as umask 027 makes them."""
    for directory in (each for file in files for each in reversed(file.resolve().parents)):
        seen = directory.stat()
        if not seen.st_mode & stat.S_IXOTH and not (seen.st_gid and seen.st_mode & stat.S_IXGRP):
            say = note if directory == Path.home() else warning
            yield say(
                f"other users cannot run this FLURM installation: they may not enter {directory}",
                "reinstall FLURM with `umask 022` in a directory that all users can read; see "
                "docs/getting-started/install.md",
            )
            return


def _spool(config: Config) -> Iterator[Finding]:
    try:
        check_scripts_run(config, Path(config.slurmd.spool_dir))
    except ConfigError:
        yield failure(
            f"{config.slurmd.spool_dir} is mounted noexec, so batch scripts cannot run",
            "set spool_dir to a directory on a different file system",
        )


def _size(config: Config, it: Machine) -> Iterator[Finding]:
    node = config.node(config.slurmd.node_name)
    if node is None:
        return
    percent = config.least_memory_percent(is_cloud=node.state.upper() == "CLOUD")
    if node.cpus > it.cpus or percent * node.real_memory_mib > 100 * it.memory_mib:
        yield warning(
            f"node {node.name} is configured with {node.cpus} CPUs and {node.real_memory_mib} MiB, which is more than "
            "this machine has",
            "run `flurm nodes detect` to print a node definition that matches the hardware",
        )


def _directory(key: str, path: Path) -> Finding:
    said = f"{key} {path}"
    nearest = next(each for each in (path, *path.parents) if os.access(each, os.F_OK))
    if not nearest.is_dir():
        return failure(f"{said}: {nearest} is a file, not a directory", f"set {key} to a different directory")
    if not os.access(nearest, os.W_OK | os.X_OK):
        return failure(
            f"{said}: this user may not write in {nearest}",
            f"run FLURM as the directory's owner, or set {key} to a different directory",
        )
    if key == "state_dir" and len(os.fsencode(path / CONTROL_SOCKET)) > LONGEST_PATH:
        most = LONGEST_PATH - len(CONTROL_SOCKET) - 1
        return failure(
            f"{said}: the path is too long for the control socket", f"set state_dir to a path of at most {most} bytes"
        )
    free_mib = shutil.disk_usage(nearest).free >> 20
    if free_mib < LOW_DISK_MIB:
        say = warning if free_mib else failure
        return say(
            f"{said}: only {free_mib} MiB free; new jobs are rejected when the disk is full",
            f"free some disk space, or set {key} to a different directory",
        )
    if key == "state_dir" and _file_system(nearest) in _IN_MEMORY:
        return warning(
            f"{said} is on an in-memory file system, so a reboot loses all jobs",
            "set state_dir to a directory on a disk",
        )
    return ok(f"{said}: {free_mib >> 10} GiB free")


def _file_system(path: Path) -> str:
    real = path.resolve()
    around = [each for each in psutil.disk_partitions(all=True) if real.is_relative_to(each.mountpoint)]
    return max(reversed(around), key=lambda each: len(each.mountpoint)).fstype if around else ""
