"""The only reader of directories. It uses the permissions of the calling process."""

# Making a Path costs more than most of the calls here.
# ruff: noqa: PTH114, PTH115, PTH116, PTH208

import bisect
import errno
import fcntl
import os
import stat
import time
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import NamedTuple

from flurm.trees.listing import (
    DIRECTORY,
    FAILED,
    FILE,
    LINK,
    LINKED,
    MAX_DEPTH,
    MAX_ENTRIES,
    SKIPPED,
    SPARSE,
    Entry,
    is_within,
    sort_key,
)

OTHER_FILE_SYSTEM, SPECIAL_FILE = "it is another file system", "it is not a regular file"
VANISHED = os.strerror(errno.ENOENT)
TEMP_PREFIX = ".flurm-part-"
"""The start of the names of unfinished files, and of the marker in a destination directory."""
VENV_NAME = ".venv"
"""A symbolic link with this name leads to a Python environment of its host, and is part of no tree."""


class Tree(NamedTuple):
    """A directory, and the rules for what counts as part of it."""

    root: str
    is_left_out: Callable[[str], bool] = lambda path: False
    attached: Mapping[str, str] = {}
    """The locations of entries elsewhere, by the paths under which they count."""
    refusals: Mapping[str, tuple[str, str]] = {}
    """A directory that contains one of these names is not entered. It gets that kind and reason instead."""
    crosses_mounts: bool = False

    def walk(self, top: str = "", after: str | None = None) -> Iterator[Entry]:
        """Yield an entry and what is in it, in order, if they come `after` a path. Raises OSError for the root."""
        entries = self._visit(top, os.stat(self.root).st_dev, None if after is None else sort_key(after))
        for count, entry in enumerate(entries):
            if count > MAX_ENTRIES:
                raise OSError(errno.EFBIG, f"it has more than {MAX_ENTRIES:,} files", self.root)
            yield entry

    def open(self, path: str) -> int:
        """Open a file for reading, without waiting if it has become a pipe. Raises OSError."""
        return os.open(self.locate(path), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY)

    def locate(self, path: str) -> str:
        """Return where an entry is."""
        return self.attached.get(path) or f"{self.root}/{path}"

    def look_at(
        self, path: str, device: int, *, lists: bool = True, is_resumed: bool = False
    ) -> tuple[Entry, list[str], int]:
        """Return one entry, the sorted names in it if it `lists` them, and its device. A directory must be on `device`.

        A walk that `is_resumed` in a directory reuses its names for as long as it stays the same.
        """
        location = self.locate(path)
        try:
            status = os.lstat(location)
            if stat.S_ISREG(status.st_mode):
                return describe(path, status), [], 0
            if stat.S_ISLNK(status.st_mode):
                return describe(path, status, LINK, os.readlink(location)), [], 0
            if not stat.S_ISDIR(status.st_mode):
                return Entry(SKIPPED, path, target=SPECIAL_FILE), [], 0
            if device != status.st_dev and not self.crosses_mounts and path not in self.attached:
                return Entry(SKIPPED, path, target=OTHER_FILE_SYSTEM), [], 0
            if path.count("/") == MAX_DEPTH:
                return Entry(FAILED, path, target="it is nested too deeply"), [], 0
            if is_resumed and time.time_ns() > settled_ns(status.st_ctime_ns):
                names = _list_unchanged(location, status.st_ino, status.st_ctime_ns)
            else:
                names = sorted(os.listdir(location)) if lists else []
            for kind, reason in (refusal for name, refusal in self.refusals.items() if path and name in names):
                return Entry(kind, path, target=reason), [], 0
            return describe(path, os.lstat(location), DIRECTORY), names, status.st_dev  # Its times cover the names.
        except OSError as error:
            if not path:
                raise
            if error.errno in (errno.ENOENT, errno.ENOTDIR):
                return Entry(SKIPPED, path, target=VANISHED), [], 0
            return Entry(FAILED, path, target=error.strerror or ""), [], 0

    def _visit(self, path: str, device: int, after_key: str | None) -> Iterator[Entry]:
        is_new = after_key is None or sort_key(path) > after_key
        if self.is_left_out(path) or not (is_new or is_within((after_key or "").replace("\0", "/"), path)):
            return
        entry, names, device = self.look_at(path, device, is_resumed=not is_new)
        if is_new or (entry.kind == FAILED and sort_key(path) != after_key):
            yield entry
        if not path:
            names = sorted({*names, *(name for name in self.attached if "/" not in name)})
        first = "" if is_new else (after_key or "").removeprefix(sort_key(path)).lstrip("\0").partition("\0")[0]
        for name in names[bisect.bisect_left(names, first) :]:
            yield from self._visit(f"{path}/{name}" if path else name, device, None if is_new else after_key)


@lru_cache(4)
def _list_unchanged(location: str, inode: int, ctime_ns: int) -> list[str]:
    return sorted(os.listdir(location))


def is_venv_link(tree: Tree, path: str) -> bool:
    """Return whether an entry is a symbolic link with `VENV_NAME`."""
    return f"/{path}".endswith(f"/{VENV_NAME}") and os.path.islink(tree.locate(path))


def describe(path: str, status: os.stat_result, kind: str = FILE, target: str = "") -> Entry:
    """Return the entry for the status of a file."""
    size = status.st_size if kind == FILE else 0
    if kind == FILE:
        target = (LINKED if status.st_nlink > 1 else "") + (SPARSE if status.st_blocks * 512 < size - 4096 else "")
    return Entry(
        kind, path, status.st_mode & 0o777, status.st_mtime_ns, size, status.st_ino, status.st_ctime_ns, target
    )


def settled_ns(ctime_ns: int) -> int:
    """Return the time after which another change of a file gets another timestamp."""
    return ctime_ns + (20_000_000 if ctime_ns % 10**9 else 2 * 10**9)


def read_at(fd: int, offset: int, size: int) -> bytes:
    """Read `size` bytes unless the file ends. A network file system may return less at a time. Raises OSError."""
    data = os.pread(fd, size, offset)
    while len(data) < size and (more := os.pread(fd, size - len(data), offset + len(data))):
        data += more
    return data


def is_open_for_writing(fd: int) -> bool:
    """Return whether Linux says that a process has the file open or mapped for writing. Ignore SIGIO before this."""
    try:
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except (OSError, AttributeError) as error:  # Only the owner of a local file can have a lease.
        return isinstance(error, BlockingIOError)
    fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return False
