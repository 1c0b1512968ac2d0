"""Portable file operations: durable writes, and operations on descriptors instead of paths."""

import contextlib
import errno
import fcntl
import os
import re
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO

from flurm.portable import IS_LINUX, syscalls
from flurm.util.output_errors import write_all

O_LOOKUP = os.O_PATH if IS_LINUX else os.O_RDONLY
"""The flag for opening a directory only to look up names. Only Linux allows this without read permission."""
_START_WRITING = 2
_NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "lustre", "ceph", "gpfs", "beegfs", "fuse.glusterfs")


def sync_file_system(path: Path) -> None:
    """Make all files on the file system of a path durable. Raises OSError."""
    if not IS_LINUX:
        os.sync()
        return
    fd = os.open(path, os.O_RDONLY)
    try:
        syscalls.call_libc("syncfs", fd)
    finally:
        os.close(fd)


def start_writeback(fd: int) -> None:
    """Have Linux begin to write a file's data to its disk, without waiting for that."""
    if IS_LINUX:
        with contextlib.suppress(OSError):
            syscalls.call_libc("sync_file_range", fd, 0, 0, _START_WRITING)


def sync_files(fds: Sequence[int]) -> None:
    """Make files durable as far as their file systems allow, with as few commits of a journal as possible."""
    for fd in fds if len(fds) > 1 else ():
        start_writeback(fd)
    for fd in fds:
        with contextlib.suppress(OSError):  # Some cannot sync a directory, or what is open only for reading.
            os.fsync(fd)


def sync_data(file: int) -> None:
    """Make a file's contents durable, but not necessarily its timestamps. Raises OSError."""
    if IS_LINUX:
        os.fdatasync(file)
    else:
        from flurm.util.disk_sync import sync  # Commands load this module, but sync nothing.

        sync(file)


def allocate(file: int, size: int) -> None:
    """Extend a file with zeros to `size`. On Linux, also reserve the disk space. Raises OSError."""
    if IS_LINUX:
        os.posix_fallocate(file, 0, size)
    elif os.fstat(file).st_size < size:
        os.ftruncate(file, size)


def drop_page_cache(file: int) -> None:
    """Evict a file from the page cache so that the next reads come from disk. Linux only."""
    if IS_LINUX:
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)


def open_anonymous_file() -> BinaryIO:
    """Return an empty, unbuffered file with no name, suitable for passing to another process."""
    if IS_LINUX:
        return open(syscalls.memfd_create("block"), "r+b", buffering=0)
    import tempfile

    return tempfile.TemporaryFile("r+b", buffering=0)


def read_small_file(path: str) -> bytes:
    """Return a small file's contents, at a third of the cost of `Path.read_bytes`. Raises OSError."""
    fd, data = os.open(path, os.O_RDONLY | os.O_CLOEXEC), b""
    try:
        while chunk := os.read(fd, max(16384, len(data))):
            data += chunk
    finally:
        os.close(fd)
    return data


def list_mount_points() -> set[bytes]:
    """Return Linux's mount points, which include the bind mounts that `os.path.ismount` misses."""
    table = Path("/proc/self/mounts")
    lines = table.read_bytes().splitlines() if table.exists() else []
    return {_unescape(line.split(b" ")[1]) for line in lines}


def is_on_network_file_system(path: str) -> bool:
    """Return whether Linux has mounted a path's file system from a file server or a cluster of them."""
    table, real = Path("/proc/self/mounts"), os.fsencode(os.path.realpath(path)) + b"/"
    rows = (line.split(b" ") for line in (table.read_bytes().splitlines() if table.exists() else []))
    types = {_unescape(row[1]).rstrip(b"/") + b"/": row[2].decode(errors="replace") for row in rows}
    return types.get(max(filter(real.startswith, types), key=len, default=b"")) in _NETWORK_FILE_SYSTEMS


def _unescape(mount_point: bytes) -> bytes:
    return re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), mount_point)


def list_open_fds() -> list[int]:
    """Return this process's open file descriptors."""
    return [int(name) for name in os.listdir("/proc/self/fd" if IS_LINUX else "/dev/fd")]  # noqa: PTH208


def chown(directory: int, uid: int, gid: int) -> None:
    """Change the owner of a directory that was opened with `O_LOOKUP`. Raises OSError."""
    os.chown(f"/proc/self/fd/{directory}" if IS_LINUX else directory, uid, gid)


def chmod_socket(path: str, mode: int) -> None:
    """Set a socket's mode without following a symbolic link at its path. Raises OSError."""
    if not IS_LINUX:
        if stat.S_ISSOCK(os.lstat(path).st_mode):
            os.chmod(path, mode, follow_symlinks=False)  # noqa: PTH101
        return
    fd = os.open(path, os.O_PATH | os.O_NOFOLLOW)
    try:
        if stat.S_ISSOCK(os.fstat(fd).st_mode):
            Path(f"/proc/self/fd/{fd}").chmod(mode)
    finally:
        os.close(fd)


def read_symlink(directory: int, name: str) -> tuple[int, str] | None:
    """Return (owner UID, target) of a symbolic link, or None if `name` is not one. Raises OSError.

    Both values belong to the same link, even if it is replaced concurrently.
    """
    with contextlib.suppress(FileNotFoundError):
        return _read_symlink_by_fd(directory, name) if IS_LINUX else _read_symlink_by_name(directory, name)
    return None


def _read_symlink_by_fd(directory: int, name: str) -> tuple[int, str] | None:
    """Return a symbolic link's (owner UID, target) through one O_PATH descriptor; None if no link."""
    fd = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
    try:
        status = os.fstat(fd)
        return (status.st_uid, os.readlink("", dir_fd=fd)) if stat.S_ISLNK(status.st_mode) else None
    finally:
        os.close(fd)


def _read_symlink_by_name(directory: int, name: str) -> tuple[int, str] | None:
    """Return a symbolic link's (owner UID, target) without O_PATH, or None if `name` is no link.

    Raises PermissionError if the link is replaced while it is being read.
    """
    status = os.lstat(name, dir_fd=directory)
    if not stat.S_ISLNK(status.st_mode):
        return None
    target, status_after = os.readlink(name, dir_fd=directory), os.lstat(name, dir_fd=directory)
    if not os.path.samestat(status, status_after) or status.st_ctime_ns != status_after.st_ctime_ns:
        raise PermissionError(errno.EPERM, f"the symbolic link {name} was replaced while it was being read")
    return status.st_uid, target


def make_parent_dirs(path: str) -> None:
    """Create the missing parent directories of `path`. Errors are left for the later open to report."""
    with contextlib.suppress(OSError, ValueError):
        os.makedirs(path.rpartition("/")[0], exist_ok=True)  # noqa: PTH103  # Task startup avoids pathlib.


def overwrite_in_place(fd: int, data: bytes) -> None:
    """Replace the content of an open file, leaving it unchanged if the disk is full. Raises OSError."""
    info = os.fstat(fd)
    if not stat.S_ISREG(info.st_mode):
        write_all(fd, data)
        return
    try:
        os.lseek(fd, 0, os.SEEK_END)
        write_all(fd, data[info.st_size :])  # First write the part that needs new space.
    except OSError:
        os.ftruncate(fd, info.st_size)
        raise
    os.lseek(fd, 0, os.SEEK_SET)
    write_all(fd, data[: info.st_size])
    os.ftruncate(fd, len(data))


def try_lock(fd: int) -> bool:
    """Take the exclusive `flock` of a file without waiting, and return whether it was free."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
