"""Files: making them durable, and doing things to what is open rather than to what has a name."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import stat
from pathlib import Path
from typing import BinaryIO

from flurm.portable import IS_LINUX, newer_calls

__all__ = [
    "HOLD",
    "allocate",
    "chmod_socket",
    "chown",
    "content",
    "link_in",
    "nameless",
    "open_ones",
    "sync",
    "sync_data",
    "uncache",
]

HOLD = os.O_PATH if IS_LINUX else os.O_RDONLY
"""The flag that opens a directory to look names up in it. Only Linux does that for one that may not be read."""


def sync(file: int) -> None:
    """Make a file or directory durable. A Mac's fsync leaves it in the disk's cache. Raises OSError."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # of a file system without it
                raise
    os.fsync(file)


def sync_data(file: int) -> None:
    """Make a file's content durable, maybe not its times. Raises OSError."""
    if IS_LINUX:
        os.fdatasync(file)
    else:
        sync(file)


def allocate(file: int, size: int) -> None:
    """Extend a file with zeros; on Linux they have their place on the disk. Raises OSError."""
    if IS_LINUX:
        os.posix_fallocate(file, 0, size)
    elif os.fstat(file).st_size < size:
        os.ftruncate(file, size)


def uncache(file: int) -> None:
    """Have the next reads of a file come from the disk, where that can be had."""
    if IS_LINUX:
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)


def nameless() -> BinaryIO:
    """An empty file without a name, unbuffered, to hand to another process."""
    if IS_LINUX:
        return open(newer_calls.memfd_create("block"), "r+b", buffering=0)
    import tempfile

    return tempfile.TemporaryFile("r+b", buffering=0)


def content(path: str) -> bytes:
    """All of a small file, at a third of what `Path.read_bytes` costs. Raises OSError."""
    handle, read = os.open(path, os.O_RDONLY | os.O_CLOEXEC), b""
    try:
        while more := os.read(handle, max(16384, len(read))):
            read += more
    finally:
        os.close(handle)
    return read


def open_ones() -> list[int]:
    """The files that this process has open."""
    return [int(name) for name in os.listdir("/proc/self/fd" if IS_LINUX else "/dev/fd")]  # noqa: PTH208


def chown(directory: int, uid: int, gid: int) -> None:
    """Give a directory away that was opened with HOLD. Raises OSError."""
    os.chown(f"/proc/self/fd/{directory}" if IS_LINUX else directory, uid, gid)


def chmod_socket(path: str, mode: int) -> None:
    """Set the mode of a socket, and of nothing that a link in its place leads to. Raises OSError."""
    if not IS_LINUX:
        if stat.S_ISSOCK(os.lstat(path).st_mode):
            os.chmod(path, mode, follow_symlinks=False)  # noqa: PTH101
        return
    handle = os.open(path, os.O_PATH | os.O_NOFOLLOW)
    try:
        if stat.S_ISSOCK(os.fstat(handle).st_mode):
            Path(f"/proc/self/fd/{handle}").chmod(mode)
    finally:
        os.close(handle)


def link_in(directory: int, name: str) -> tuple[int, str] | None:
    """Whose a symbolic link is and where it leads, both of the same link; None for what is none. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        return _held_link(directory, name) if IS_LINUX else _named_link(directory, name)
    return None


def _held_link(directory: int, name: str) -> tuple[int, str] | None:
    handle = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
    try:
        found = os.fstat(handle)
        return (found.st_uid, os.readlink("", dir_fd=handle)) if stat.S_ISLNK(found.st_mode) else None
    finally:
        os.close(handle)


def _named_link(directory: int, name: str) -> tuple[int, str] | None:
    found = os.lstat(name, dir_fd=directory)
    if not stat.S_ISLNK(found.st_mode):
        return None
    target, again = os.readlink(name, dir_fd=directory), os.lstat(name, dir_fd=directory)
    if not os.path.samestat(found, again) or found.st_ctime_ns != again.st_ctime_ns:
        raise PermissionError(errno.EPERM, f"the symbolic link {name} was replaced while it was being read")
    return found.st_uid, target
