"""Putting a whole new state into a state directory, at once or not at all.

It is built in a directory beside the state. The parts are then renamed into place; between the first and the last of
them a marker has everybody refuse to open the directory. What was there is moved to `replaced-<time>`, which the
marker names for whoever begins again.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from flurm.storage import trusted_paths
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, sync_directory, write_atomically
from flurm.storage.layout import RESTORING
from flurm.uninterrupted import uninterrupted

__all__ = ["PARTS", "RESTORED_HISTORY", "NotEmpty", "check_empty", "keeper_of", "staged"]

RESTORED_HISTORY = "restored-history"
"""Pages from a backup, until accounting's database has taken them; it goes when the history agrees with the state."""
PARTS = ("raft", "snapshots", "blobs", RESTORED_HISTORY)


class NotEmpty(StorageError):
    """There is a cluster's state where another one was to be put."""

    def __init__(self, directory: Path, advice: str) -> None:
        super().__init__(f"{directory} already contains a cluster state; {advice}")


def check_empty(directory: Path, advice: str) -> None:
    """Raises NotEmpty, with the advice, where there is a state in ``directory``."""
    if any(map(_has_content, _parts(directory))):
        raise NotEmpty(directory, advice)


def keeper_of(directory: Path, part: str) -> Path:
    """The directory with that part of the state which is being replaced: an earlier try may have moved it aside.

    Raises OSError.
    """
    return next((each for each in _cut_short(directory) if (each / part).is_dir()), directory)


@contextlib.contextmanager
def staged(directory: Path, name: str) -> Iterator[Path]:
    """A directory ``name`` in ``directory``, to build the parts of a state in; they are put in place at the end.

    ``directory`` is locked by the caller. What fails on the way leaves all as it was. Raises OSError.
    """
    staging = directory / name
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(mode=0o700)
    handle = os.open(staging, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(handle).st_uid != os.geteuid():
            raise PermissionError(
                errno.EPERM,
                "the temporary directory for the new cluster state was replaced by one that another user owns",
                str(staging),
            )
        is_ours = directory.stat().st_uid in (0, os.geteuid())
        building = staging if is_ours else Path(f"/proc/self/fd/{handle}")  # wherever its owner moves it
        yield building
        _give_to_owner_of(directory, handle)
        with uninterrupted():
            _put_in_place(directory, building)
    finally:
        os.close(handle)
        shutil.rmtree(staging, ignore_errors=True)


def _give_to_owner_of(directory: Path, staging: int) -> None:
    """What root puts there belongs to whom the state directory belongs to, so that the controller can use it.

    That user may move the staging directory away, but not look into it, let alone put links there: it stays root's.
    """
    owner = directory.stat()
    if os.geteuid() == 0 and owner.st_uid != 0:
        for name in os.listdir(staging):
            part = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=staging)
            try:
                trusted_paths.give_all(part, owner.st_uid, owner.st_gid)
            finally:
                os.close(part)


def _put_in_place(directory: Path, staging: Path) -> None:
    aside = directory / f"replaced-{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"
    write_atomically(directory / RESTORING, [f"{each.name}\n".encode() for each in (*_cut_short(directory), aside)])
    for part in _parts(directory):
        if part.exists():
            make_directory(aside)
            part.rename(aside / part.name)
            sync_directory(aside)
    for part in _parts(directory):
        if (staging / part.name).exists():
            (staging / part.name).rename(part)
    sync_directory(directory)
    (directory / RESTORING).unlink()
    sync_directory(directory)


def _cut_short(directory: Path) -> list[Path]:
    """Where tries that did not come to their end have moved parts to, the first one first."""
    marker = directory / RESTORING
    names = marker.read_text(errors="replace").split() if marker.is_file() else []
    return sorted(each for each in directory.glob("replaced-*") if each.name in names)


def _parts(directory: Path) -> list[Path]:
    return [directory / name for name in PARTS]


def _has_content(part: Path) -> bool:
    return part.is_dir() and any(path.is_file() for path in part.rglob("*"))
