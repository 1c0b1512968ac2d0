"""Makes files and directories durable."""

import errno
import fcntl
import os
from pathlib import Path


def sync(file: int) -> None:
    """Make a file or directory durable, including past the disk cache on macOS. Raises OSError."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # The file system lacks F_FULLFSYNC.
                raise
    os.fsync(file)


def sync_directory(path: Path) -> None:
    """Make the names in directory ``path`` durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync(fd)
    finally:
        os.close(fd)
