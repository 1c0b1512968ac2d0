"""Opens a job's output file without trusting its path.

Anyone who can write to a directory on the path can redirect it with a symbolic link, a hard link or a rename. This
module resolves the path one component at a time and reports what it found, so that callers can decide what to show.

Clients run this file as a script, to read with the permissions of the job's owner or with a timeout. Standard library
only.
"""

import contextlib
import errno
import fcntl
import os
import stat
import struct
import sys
from collections.abc import Iterator
from typing import NamedTuple

FOREIGN_LINK = "the path leads through another user's symbolic link, or through too many links"
"""The meaning of ELOOP for a job's output."""
_MAX_LINKS = 40
_DIRECTORY_FLAGS = getattr(os, "O_PATH", getattr(os, "O_SEARCH", os.O_RDONLY)) | os.O_DIRECTORY | os.O_NOFOLLOW
_FILE_FLAGS = os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_NOFOLLOW
_FS_IOC_GETVERSION = 0x80007601 | struct.calcsize("l") << 16


class OutputFile(NamedTuple):
    """A job's open output file, with whether anyone may read it and whether its path is suspect.

    `has_foreign_link` means that the path led through an untrusted symbolic link of another user.
    """

    fd: int
    is_public: bool
    """Whether the permission bits of the file and its directories let every user read it."""
    has_foreign_link: bool


def make_os_error(number: int) -> OSError:
    """Return the OSError for a failure to read a job's output, with a special message for ELOOP."""
    return OSError(number, FOREIGN_LINK if number == errno.ELOOP else os.strerror(number))


def describe_file(fd: int) -> list[int]:
    """Return the size of an open file, followed by the numbers that identify it. `starter.c` reports the same list.

    The generation and the mode detect a reused inode number. The device is omitted because a remount changes it.
    """
    status, generation = os.fstat(fd), 0
    if sys.platform == "linux" and stat.S_ISREG(status.st_mode):
        with contextlib.suppress(OSError):  # NFS and tmpfs do not report a generation.
            (generation,) = struct.unpack_from("I", fcntl.ioctl(fd, _FS_IOC_GETVERSION, bytes(8)))
    return [status.st_size, status.st_ino, generation, status.st_uid, status.st_mode]


@contextlib.contextmanager
def open_output(path: str, owner_uid: int) -> Iterator[OutputFile]:
    """Open a job's output for reading, checking each component of its absolute path.

    Symbolic links of users other than root and the job's owner are followed but flagged in the result. Raises OSError,
    with ESPIPE if the file is not a regular file.
    """
    fd, remaining = os.open("/", _DIRECTORY_FLAGS), path.split("/")
    is_public, has_foreign_link, links = True, False, 0
    try:
        while remaining:
            name, directory = remaining.pop(0) or ".", os.fstat(fd)
            is_public &= bool(directory.st_mode & stat.S_IXOTH)
            entry = os.lstat(name, dir_fd=fd)
            if stat.S_ISLNK(entry.st_mode):
                if (links := links + 1) > _MAX_LINKS:
                    raise make_os_error(errno.ELOOP)
                # The owner of a project directory may link its subdirectories to other places.
                is_layout = remaining and entry.st_uid == directory.st_uid and not directory.st_mode & stat.S_IWOTH
                has_foreign_link |= entry.st_uid not in (0, owner_uid) and not is_layout
                target = os.readlink(name, dir_fd=fd)
                remaining[:0] = target.split("/")
                name = "/" if target.startswith("/") else "."
            elif not remaining and not stat.S_ISREG(entry.st_mode):
                raise make_os_error(errno.ESPIPE)
            parent, fd = fd, os.open(name, _DIRECTORY_FLAGS if remaining else _FILE_FLAGS, dir_fd=fd)
            os.close(parent)
        if not stat.S_ISREG(mode := os.fstat(fd).st_mode):
            raise make_os_error(errno.ESPIPE)
        yield OutputFile(fd, is_public and bool(mode & stat.S_IROTH), has_foreign_link)
    finally:
        os.close(fd)


def read(path: str, owner_uid: int, offset: int, length: int) -> tuple[int, bytes]:
    """Read a job's output on a client. Returns the position and the data; a negative offset counts from the end.

    Raises OSError.
    """
    with open_output(path, owner_uid) as file:
        status = os.fstat(file.fd)
        if file.has_foreign_link:
            raise make_os_error(errno.ELOOP)
        if owner_uid not in (os.geteuid(), status.st_uid) and not file.is_public:
            raise PermissionError(errno.EACCES, "the output file does not belong to the job's owner")
        position = max(0, status.st_size + offset) if offset < 0 else offset
        return position, os.pread(file.fd, length, position)


def _read_as_user(path: str, offset: int, length: int, uid: int, *gids: int) -> int:
    """Copy part of the output file of a job of user `uid` to stdout.

    With `gids`, the primary group followed by the others, first become that user permanently.
    Prints the position in the file, a newline and the data. Returns 0 or an error number.
    """
    try:
        if gids:
            os.setgroups(gids[1:])
            os.setgid(gids[0])
            os.setuid(uid)
        sys.stdout.buffer.write(b"%d\n%b" % read(path, uid, offset, length))
    except OSError as failure:
        return failure.errno or errno.EIO
    return 0


if __name__ == "__main__":
    sys.exit(_read_as_user(sys.argv[1], *map(int, sys.argv[2:])))
