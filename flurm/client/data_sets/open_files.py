"""Whether a program is still writing a file that is to be uploaded, on any file system."""

import contextlib
import os
import stat
from functools import cached_property
from pathlib import Path

from flurm.util.tree_copy.sending import is_open_for_writing


class OpenFiles:
    """The files that processes of this computer have open for writing, as of the first doubt."""

    def is_written(self, fd: int) -> bool:
        """Return whether a file is open for writing. NFS and SMB refuse every lease, so a refusal is not enough."""
        return is_open_for_writing(fd) and _identify(os.fstat(fd)) in self._written

    @cached_property
    def _written(self) -> set[tuple[int, int]]:
        found = set()
        for link in Path("/proc").glob("[0-9]*/fd/*"):
            with contextlib.suppress(OSError):  # It has been closed.
                if link.lstat().st_mode & stat.S_IWUSR:  # The link's mode is that with which the file was opened.
                    found.add(_identify(link.stat()))
        return found


def _identify(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino
