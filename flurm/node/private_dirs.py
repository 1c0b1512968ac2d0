"""Private /tmp and /dev/shm directories for each job (job_container/tmpfs).

flurmd creates each directory inside a root-owned parent and records it in the spool. Every process of the job mounts
them in its own namespace. They are emptied, as the user, when the job ends. As in slurmd, the job's input and output
paths therefore refer to the host's files (see `host_path`).
"""

import contextlib
import ctypes
import errno
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node import spool
from flurm.util.os_errors import is_resource_exhausted

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


NEW_NAMESPACE, _BIND, _RECURSIVE_SLAVE = 0x20000, 0x1000, 0x84000
_MAX_LINKS = 40
_PENDING_REMOVAL_PREFIX = "private-over-"
_EMPTY_DIRS_SCRIPT = 'chmod -R u+rwX "$@"; find "$@" -xdev -mindepth 1 -delete'


class PrivateDirsError(OSError):
    """This node cannot create private directories for any job. `filename` is the offending directory."""


def ensure_for_job(spool_dir: Path, job_id: int, uid: int, gid: int, bases: Mapping[str, str]) -> dict[str, str]:
    """Return a job's job_container/tmpfs directories by mount point, creating them on first use.

    `bases` maps each mount point to the host directory to create its replacement in. Raises OSError.
    """
    if not bases:
        return {}
    record = spool.read_record(spool_dir, f"private{job_id}")
    if record is None or record["uid"] != uid or not all(map(os.path.isdir, record["places"].values())):
        for directory in (*bases, *bases.values()):
            if not Path(directory).is_dir():
                raise PrivateDirsError(errno.ENOENT, os.strerror(errno.ENOENT), directory)
        sources = {mount_point: _create_private_dir(base, job_id, uid, gid) for mount_point, base in bases.items()}
        record = {"uid": uid, "gid": gid, "places": sources}
        spool.write_record(spool_dir, f"private{job_id}", record)
    return dict(record["places"])


def _create_private_dir(base: str, job_id: int, uid: int, gid: int) -> str:
    """Create a directory for the user inside a new root-owned directory under `base`; return its path."""
    import tempfile  # Imported late because it loads `random`, which adds work to every fork of a stepd.

    try:
        directory = Path(tempfile.mkdtemp(prefix=f"flurm-job{job_id}-", dir=base), "own")
        directory.mkdir(0o700)
        os.chown(directory, uid, gid)
        directory.parent.chmod(0o711)
    except OSError as error:
        if is_resource_exhausted(error):
            raise
        raise PrivateDirsError(error.errno, error.strerror, base) from error
    return str(directory)


def enter_namespace(sources: Mapping[str, str]) -> None:
    """Enter a new mount namespace and bind-mount a job's private directories, such as /tmp.

    `sources` maps each mount point to its host directory. Later mounts on the host remain visible. Raises OSError.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    _check_libc_result(
        libc.unshare(NEW_NAMESPACE) or libc.mount(None, b"/", None, ctypes.c_ulong(_RECURSIVE_SLAVE), None)
    )
    for mount_point, fd in [(mount_point, os.open(source, os.O_PATH)) for mount_point, source in sources.items()]:
        _check_libc_result(
            libc.mount(b"/proc/self/fd/%d" % fd, os.fsencode(mount_point), None, ctypes.c_ulong(_BIND), None)
        )
        os.close(fd)


def enter_step_namespace(plan: StepPlan) -> None:
    """Mount a step's private directories, if it has any and they are not mounted yet. Raises OSError.

    A descriptor of the host's root is kept in the plan until exec.
    """
    if plan.get("private") and "machines_root" not in plan:
        plan["machines_root"] = os.open("/", os.O_PATH | os.O_CLOEXEC)
        enter_namespace(plan["private"])


def host_path(plan: StepPlan, path: str) -> str:
    """Return a path to the host's file if a job_container/tmpfs mount hides `path`, or else `path`."""
    if "machines_root" not in plan:
        return path
    root = f"/proc/self/fd/{plan['machines_root']}"
    resolved = _resolve_under_root(root, Path(plan["work_dir"], path))
    is_hidden = any(
        resolved.is_relative_to(_resolve_under_root(root, Path(mount_point))) for mount_point in plan["private"]
    )
    return f"{root}{resolved}" if is_hidden else path


def _resolve_under_root(root: str, path: Path) -> Path:
    """Resolve the symbolic links in `path` as if `root` were the root directory.

    The kernel would resolve an absolute link from this process's root, back into the private directories. Links in
    /proc name open files and are not resolved.
    """
    resolved, remaining, links = Path("/"), list(path.parts), 0
    while remaining:
        name = remaining.pop(0)
        resolved = resolved.parent if name == ".." else resolved / name
        if resolved.name and links < _MAX_LINKS and not resolved.is_relative_to("/proc"):
            with contextlib.suppress(OSError):  # Not a link, or does not exist yet.
                remaining[:0] = Path(f"{root}{resolved}").readlink().parts
                resolved, links = resolved.parent, links + 1
    return resolved


def _check_libc_result(result: int) -> None:
    """Raise OSError from errno if a libc call to mount a job's private directories returned nonzero."""
    if result:
        raise OSError(
            ctypes.get_errno(), f"cannot set up the job's private directories: {os.strerror(ctypes.get_errno())}"
        )


def has_private_dirs(spool_dir: Path, job_id: int) -> bool:
    """Return whether a job has job_container/tmpfs directories on this node."""
    return (spool_dir / f"private{job_id}").exists()


def mark_for_removal(spool_dir: Path, job_id: int) -> Path | None:
    """Mark a job's private directories for removal and return their record's path, or None if it has none.

    If the job runs again, it gets new directories.
    """
    try:
        return (spool_dir / f"private{job_id}").rename(spool_dir / f"{_PENDING_REMOVAL_PREFIX}{os.urandom(8).hex()}")
    except FileNotFoundError:
        return None


def pending_removals(spool_dir: Path) -> list[Path]:
    """Return the spool records of job_container/tmpfs directories that flurmd has yet to remove.

    These are left when an earlier flurmd did not finish the removal.
    """
    return [path for path in spool_dir.glob(f"{_PENDING_REMOVAL_PREFIX}*") if path.lstat().st_uid == os.geteuid()]


def remove(record_path: Path) -> None:
    """Remove the job_container/tmpfs directories listed in a spool record, then the record itself.

    This can be slow. On a resource shortage, raise OSError and keep the record.
    """
    try:
        if (record := spool.read_record(record_path.parent, record_path.name)) is not None:
            _remove_dirs(record)
    except OSError as error:
        if is_resource_exhausted(error):
            raise
    with contextlib.suppress(OSError):
        record_path.unlink()


def _remove_dirs(record: dict[str, Any]) -> None:
    """Empty a job's job_container/tmpfs directories as its user, then remove them and their parents.

    `record` is the spool record that lists them.
    """
    sources = list(record["places"].values())
    subprocess.run(
        ["/bin/sh", "-c", _EMPTY_DIRS_SCRIPT, "sh", *sources],
        user=record["uid"],
        group=record["gid"],
        extra_groups=[],
        cwd="/",
        env={"PATH": os.defpath},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        check=False,
    )
    for source in map(Path, sources):
        for directory in (source, source.parent):
            with contextlib.suppress(OSError):
                directory.rmdir()
