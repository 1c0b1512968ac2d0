"""Installs a complete new state in a state directory, all or nothing.

The state is built in a staging directory and its subdirectories are renamed into place. During the renames, a marker
file prevents the directory from being opened. The previous state moves to `replaced-<time>`, which the marker records
so that a retry can find it.
"""

import contextlib
import errno
import os
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from flurm.portable import trusted_paths
from flurm.storage import code_store, damaged, rejoin
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, write_atomically
from flurm.storage.layout import RESTORE_MARKER
from flurm.util.deferred_signals import defer_signals
from flurm.util.disk_sync import sync_directory

RESTORED_HISTORY = "restored-history"
"""Holds a backup's history pages until accounting has imported them and the history agrees with the state."""
STATE_SUBDIRS = ("raft", "snapshots", "blobs", code_store.DIRECTORY, RESTORED_HISTORY)


class StateExistsError(StorageError):
    """The target directory already contains a cluster state."""

    def __init__(self, directory: Path, advice: str) -> None:
        """Report that `directory` already holds a cluster state; `advice` tells the operator what to do."""
        super().__init__(f"{directory} already contains a cluster state; {advice}")


def check_empty(directory: Path, advice: str) -> None:
    """Raise StateExistsError, including `advice`, if `directory` contains a cluster state."""
    if any(map(_has_content, _state_subdirs(directory))):
        raise StateExistsError(directory, advice)


def find_old_state_dir(directory: Path, subdir: str) -> Path:
    """Return the directory that holds a subdirectory of the state being replaced. Raises OSError.

    An interrupted attempt or an unfinished repair may already have moved it aside.
    """
    if (repair := rejoin.unfinished_repair(directory)) is not None and not repair.keeps_log:
        return directory / damaged.DIRECTORY / Path(repair.archive).name
    return next((path for path in _interrupted_archives(directory) if (path / subdir).is_dir()), directory)


@contextlib.contextmanager
def staged_install(directory: Path, name: str) -> Iterator[Path]:
    """Yield a staging directory `name` in which to build a state, and install it if the block succeeds.

    The caller must hold the lock on `directory`. A failure in the block leaves everything unchanged. Raises OSError.
    """
    staging = directory / name
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(mode=0o700)
    fd = os.open(staging, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(fd).st_uid != os.geteuid():
            raise PermissionError(
                errno.EPERM,
                "the temporary directory for the new cluster state was replaced by one that another user owns",
                str(staging),
            )
        is_trusted_owner = directory.stat().st_uid in (0, os.geteuid())
        build_dir = staging if is_trusted_owner else Path(f"/proc/self/fd/{fd}")  # Valid even if the owner moves it.
        yield build_dir
        _chown_to_owner(directory, fd)
        with defer_signals():
            _swap_in(directory, build_dir)
    finally:
        os.close(fd)
        shutil.rmtree(staging, ignore_errors=True)


def _chown_to_owner(directory: Path, staging: int) -> None:
    """When run as root, give the staged files to the state directory's owner, for the controller to use.

    The staging directory itself stays root's, so that user can move it but cannot enter it or plant links.
    """
    owner = directory.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        for name in os.listdir(staging):
            subdir = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=staging)
            try:
                trusted_paths.chown_tree(subdir, owner.st_uid, owner.st_gid)
            finally:
                os.close(subdir)


def _swap_in(directory: Path, staging: Path) -> None:
    """Move a state directory's contents to `replaced-<time>` and those of `staging` into their place.

    A marker file prevents the directory from being opened until this is complete.
    """
    archive = directory / f"replaced-{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"
    write_atomically(
        directory / RESTORE_MARKER, [f"{path.name}\n".encode() for path in (*_interrupted_archives(directory), archive)]
    )
    for subdir in _state_subdirs(directory):
        if subdir.exists():
            make_directory(archive)
            subdir.rename(archive / subdir.name)
            sync_directory(archive)
    for subdir in _state_subdirs(directory):
        if (staging / subdir.name).exists():
            (staging / subdir.name).rename(subdir)
    sync_directory(directory)
    (directory / RESTORE_MARKER).unlink()
    sync_directory(directory)


def _interrupted_archives(directory: Path) -> list[Path]:
    """Return the `replaced-*` directories left by interrupted restores or imports, oldest first."""
    marker = directory / RESTORE_MARKER
    names = marker.read_text(errors="replace").split() if marker.is_file() else []
    return sorted(path for path in directory.glob("replaced-*") if path.name in names)


def _state_subdirs(directory: Path) -> list[Path]:
    """Return the paths of the subdirectories that make up a cluster state, whether or not they exist."""
    return [directory / name for name in STATE_SUBDIRS]


def _has_content(subdir: Path) -> bool:
    """Return whether a directory exists and contains a file at any depth."""
    return subdir.is_dir() and any(path.is_file() for path in subdir.rglob("*"))
