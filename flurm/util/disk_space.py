"""The free space on a file system, as the calling user may use it."""

import contextlib
import errno
import os
from collections.abc import Iterator

MIN_FREE_BYTES = 1 << 20
"""A file system with less counts as full."""
FILE_OVERHEAD_BYTES = 4096
"""The disk space that a file may take beyond its size."""


class NoRoomError(Exception):
    """The file system of a path has too little free space."""

    def __init__(self, path: str, free: int, needed: int) -> None:
        """Store the path, and the free and the needed bytes."""
        super().__init__(f"{path}: {os.strerror(errno.ENOSPC)}")
        self.path, self.free, self.needed = path, free, needed


def free_bytes(path: str) -> int:
    """Return the free space for a path that need not exist yet, which is 0 without free inodes. Raises OSError."""
    try:
        disk = os.statvfs(path)
    except FileNotFoundError, NotADirectoryError:
        if (parent := os.path.dirname(path)) == path:  # noqa: PTH120
            raise
        return free_bytes(parent)
    if not disk.f_blocks or disk.f_flag & os.ST_RDONLY:  # It does not tell, or space is not what it lacks.
        return 1 << 60
    return 0 if disk.f_files and not disk.f_favail else disk.f_bavail * disk.f_frsize


@contextlib.contextmanager
def room_for(path: str, size: int) -> Iterator[None]:
    """Run a block that writes `size` bytes below a path. Raises NoRoomError, before it or if it finds the disk full."""
    needed = size + MIN_FREE_BYTES
    if (free := free_bytes(path)) < needed:
        raise NoRoomError(path, free, needed)
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise NoRoomError(path, free_bytes(path), needed) from None
