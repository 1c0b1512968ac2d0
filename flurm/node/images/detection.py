"""Which container runtime a node can use, and what it lacks. The checks only read files, so flurmd can repeat them."""

import contextlib
import os
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from flurm.node.images.entry import SYSTEM_PATH
from flurm.portable import IS_LINUX

if TYPE_CHECKING:
    from flurm.config.plugstack import PluginLine

PODMAN, APPTAINER, PYXIS = "podman", "apptainer", "pyxis"
AUTO, DISABLED = "auto", "none"
CDI_DIRS = ("/etc/cdi", "/var/run/cdi")
CDI_KIND = "nvidia.com/gpu"
_USER_NAMESPACE_SWITCHES = ("user.max_user_namespaces", "kernel.unprivileged_userns_clone")
_NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "lustre", "gpfs", "beegfs", "ceph", "fuse.sshfs")


class RuntimeSettings(NamedTuple):
    """A node's settings for container images."""

    choice: str = DISABLED
    """The value of `container_runtime`."""
    cache: str = ""
    cache_mib: int = 0
    has_pyxis: bool = False
    has_nvidia_gpus: bool = False


class Problem(NamedTuple):
    """Something that a node lacks, and how to provide it."""

    text: str
    advice: str


class Runtime(NamedTuple):
    """The runtime that a node would use."""

    kind: str = ""
    program: str = ""
    problems: tuple[Problem, ...] = ()
    """The problems that keep the runtime from running any image."""
    gpu_problem: Problem | None = None
    """The problem that keeps the runtime from passing the node's GPUs to a container."""


def find_runtime(settings: RuntimeSettings) -> Runtime:
    """Return the configured runtime, or else the installed one that lacks the least, preferring Podman."""
    if settings.has_pyxis:
        return Runtime(PYXIS)
    if not IS_LINUX:
        return Runtime(problems=(Problem("container images need Linux", "use a Linux node"),))
    if settings.choice == DISABLED:
        return Runtime(problems=(Problem("container images are turned off", "remove container_runtime"),))
    names = (PODMAN, APPTAINER) if settings.choice == AUTO else (settings.choice,)
    if not (found := [_examine(program, settings) for program in map(_which, names) if program]):
        missing = "neither Podman nor Apptainer is" if settings.choice == AUTO else f"{settings.choice} is not"
        advice = "install podman, crun and uidmap, or Apptainer"
        return Runtime(problems=(Problem(f"{missing} installed", advice),))
    return min(found, key=lambda runtime: (bool(runtime.problems), bool(runtime.gpu_problem)))


def includes_pyxis(plugins: Iterable[PluginLine]) -> bool:
    """Return whether a SPANK plugin stack has pyxis."""
    return any(PYXIS in Path(plugin["path"]).name for plugin in plugins)


def read_cdi_specs() -> dict[str, str]:
    """Return the text of the node's CDI specifications for NVIDIA GPUs, by path."""
    paths = (path for directory in CDI_DIRS for path in Path(directory).glob("*") if path.suffix in (".yaml", ".json"))
    return {str(path): text for path in paths if CDI_KIND in (text := _read(path))}


def has_subordinate_ids(name: str, uid: int) -> bool:
    """Return whether a user has ranges in /etc/subuid and /etc/subgid."""
    owners = (f"{name}:", f"{uid}:")
    files = ("/etc/subuid", "/etc/subgid")
    return all(any(line.startswith(owners) for line in _read(path).splitlines()) for path in files)


def search_path() -> str:
    """Return the PATH on which runtimes and their helpers are found. A job's own PATH plays no part."""
    return f"{os.environ.get('PATH') or SYSTEM_PATH}:{SYSTEM_PATH}"


def _examine(program: str, settings: RuntimeSettings) -> Runtime:
    kind = PODMAN if Path(program).name == PODMAN else APPTAINER
    problems = (*_host_problems(settings), *(_podman_problems() if kind == PODMAN else ()))
    gpu_problem = None
    if kind == PODMAN and settings.has_nvidia_gpus and not read_cdi_specs():
        gpu_problem = Problem(
            "there is no CDI specification for the NVIDIA GPUs",
            "install the NVIDIA Container Toolkit and run `nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml`",
        )
    return Runtime(kind, program, problems, gpu_problem)


def _host_problems(settings: RuntimeSettings) -> Iterator[Problem]:
    for name in _USER_NAMESPACE_SWITCHES:
        if _read(f"/proc/sys/{name.replace('.', '/')}").strip() == "0":
            yield Problem("users cannot create user namespaces", f"raise the sysctl {name} above 0")
    if (kind := _file_system_of(settings.cache)) in _NETWORK_FILE_SYSTEMS:
        yield Problem(f"the image cache {settings.cache} is on {kind}", "set container_cache to a local directory")


def _podman_problems() -> Iterator[Problem]:
    if not _which("crun"):
        yield Problem("crun is not installed", "install crun, with which Podman can stay in the job's cgroup")
    if _read("/etc/subuid").strip() and not (_which("newuidmap") and _which("newgidmap")):
        yield Problem("newuidmap and newgidmap are not installed", "install uidmap (shadow-utils on Red Hat)")
    if _read("/sys/fs/cgroup/unified/cgroup.controllers").strip():
        yield Problem("crun does not support hybrid cgroups", "boot with systemd.unified_cgroup_hierarchy=1")


def _file_system_of(path: str) -> str:
    """Return the type of the innermost mount that contains a path, without touching that file system."""
    rows = [line.split() for line in _read("/proc/self/mounts").splitlines()]
    kinds = {row[1]: row[2] for row in rows if row[2:] and Path(path).is_relative_to(row[1])}
    return kinds[max(kinds, key=len)] if kinds else ""


def _which(name: str) -> str | None:
    return shutil.which(name, path=search_path())


def _read(path: str | Path) -> str:
    with contextlib.suppress(OSError):
        return Path(path).read_text(errors="replace")
    return ""
