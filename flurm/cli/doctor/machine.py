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
        yield note("this is not Linux: jobs are not bound, and there is one controller", "see docs/install.md")
    if not it.is_root:
        yield note(f"a cluster that {it.user} starts runs the jobs of {it.user} alone", "start one for all as root")
    else:
        yield from closed_to_users(Path(sys.executable), Path(__file__))
    yield from _size(config, it)
    if 0 <= (most := resource.getrlimit(resource.RLIMIT_NOFILE)[1]) < FEW_FILES:
        yield warning(f"a process may have but {most} files open", "raise `ulimit -Hn`, or LimitNOFILE of the service")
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
                f"other users cannot run this FLURM: they may not enter {directory}",
                "install it for everybody, in a directory that they may enter and under `umask 022`: docs/install.md",
            )
            return


def _spool(config: Config) -> Iterator[Finding]:
    try:
        check_scripts_run(config, Path(config.slurmd.spool_dir))
    except ConfigError:
        yield failure(f"{config.slurmd.spool_dir} is mounted noexec: no batch script runs", "name another spool_dir")


def _size(config: Config, it: Machine) -> Iterator[Finding]:
    node = config.node(config.slurmd.node_name)
    if node is None:
        return
    percent = config.least_memory_percent(is_cloud=node.state.upper() == "CLOUD")
    if node.cpus > it.cpus or percent * node.real_memory_mib > 100 * it.memory_mib:
        yield warning(
            f"node {node.name} is configured with {node.cpus} CPUs and {node.real_memory_mib} MiB: more than there is",
            "`flurm nodes detect` prints the line that fits",
        )


def _directory(key: str, path: Path) -> Finding:
    said = f"{key} {path}"
    nearest = next(each for each in (path, *path.parents) if os.access(each, os.F_OK))
    if not nearest.is_dir():
        return failure(f"{said}: {nearest} is a file", f"name another {key}")
    if not os.access(nearest, os.W_OK | os.X_OK):
        return failure(f"{said}: this user may not write in {nearest}", f"be its owner, or name another {key}")
    if key == "state_dir" and len(os.fsencode(path / CONTROL_SOCKET)) > LONGEST_PATH:
        most = LONGEST_PATH - len(CONTROL_SOCKET) - 1
        return failure(f"{said}: too long for the socket in it", f"name one of {most} bytes at most")
    free_mib = shutil.disk_usage(nearest).free >> 20
    if free_mib < LOW_DISK_MIB:
        say = warning if free_mib else failure
        return say(f"{said}: {free_mib} MiB free; a full disk refuses new jobs", f"make room, or name another {key}")
    if key == "state_dir" and _file_system(nearest) in _IN_MEMORY:
        return warning(f"{said} lies in memory: a restart of the machine loses all jobs", "name one on a disk")
    return ok(f"{said}: {free_mib >> 10} GiB free")


def _file_system(path: Path) -> str:
    real = path.resolve()
    around = [each for each in psutil.disk_partitions(all=True) if real.is_relative_to(each.mountpoint)]
    return max(reversed(around), key=lambda each: len(each.mountpoint)).fstype if around else ""
