"""Durable file operations: complete writes, new directories and atomic replacement."""

import contextlib
import errno
import itertools
import os
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from flurm.portable.files import allocate, sync_data
from flurm.storage.errors import from_os_error
from flurm.util.disk_sync import sync, sync_directory
from flurm.util.output_errors import write_all

TEMP_SUFFIX = ".tmp"
_serial = itertools.count()


def write_private(path: Path, data: bytes) -> None:
    """Write a file with mode 0600, without syncing it. Raises OSError."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        write_all(fd, data)
    finally:
        os.close(fd)


def make_directory(path: Path) -> Path:
    """Durably create a directory and any missing parents with mode 0700, and return its path."""
    missing = [p for p in (path, *path.parents) if not p.exists()]
    try:
        for directory in reversed(missing):
            directory.mkdir(mode=0o700, exist_ok=True)
            sync_directory(directory.parent)
    except OSError as error:
        raise from_os_error("creating directory", path, error) from error
    return path


@contextlib.contextmanager
def atomic_writer(path: Path, mode: int = 0o600, sync_name: bool = True) -> Iterator[BinaryIO]:
    """Yield a temporary file that replaces `path` if the block succeeds, and is removed otherwise.

    Readers see either the old file or the complete new one, even after a crash. If `sync_name` is false, the caller
    must sync the directory before relying on the name. Raises StorageError.
    """
    temporary = path.with_name(f"{path.name}.{os.getpid()}-{next(_serial)}{TEMP_SUFFIX}")
    try:
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
        with os.fdopen(fd, "wb") as file:
            yield file
            file.flush()
            sync(file.fileno())
        temporary.replace(path)
        if sync_name:
            sync_directory(path.parent)
    except OSError as error:
        raise from_os_error("writing", path, error) from error
    finally:
        temporary.unlink(missing_ok=True)


def write_atomically(path: Path, chunks: Iterable[bytes], mode: int = 0o600, sync_name: bool = True) -> None:
    """Atomically and durably replace `path` with the concatenated `chunks`.

    If `sync_name` is false, the caller must sync the directory before relying on the name. Raises StorageError.
    """
    with atomic_writer(path, mode, sync_name) as file:
        for chunk in chunks:
            file.write(chunk)


def link_or_copy(source: Path, target: Path) -> None:
    """Create `target` as a hard link to `source`, or as a copy where that is impossible.

    The caller must sync the directory. Raises OSError or StorageError.
    """
    try:
        os.link(source, target)
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EPERM, errno.ENOTSUP, errno.ENOSYS):
            raise
        with source.open("rb") as original, atomic_writer(target, sync_name=False) as copy:
            shutil.copyfileobj(original, copy)


def remove_leftovers(directory: Path) -> None:
    """Delete the temporary files that a crash left in ``directory``."""
    for path in directory.glob(f"*{TEMP_SUFFIX}"):
        path.unlink(missing_ok=True)


class Device:
    """The state directory's low-level file operations; tests and simulations substitute a faulty disk."""

    def write(self, fd: int, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`. Raises OSError, possibly after a partial write."""
        view = memoryview(data)
        while view:
            written = os.pwrite(fd, view, offset)
            view, offset = view[written:], offset + written

    def allocate(self, fd: int, size: int) -> None:
        """Extend the file to `size` bytes with preallocated zeros. Raises OSError."""
        allocate(fd, size)

    def sync(self, fd: int) -> None:
        """Make written data durable. Raises OSError, after which the file's content is unknown."""
        sync_data(fd)

    def truncate(self, fd: int, size: int) -> None:
        """Durably truncate the file to `size` bytes. Raises OSError."""
        os.ftruncate(fd, size)
        sync(fd)
