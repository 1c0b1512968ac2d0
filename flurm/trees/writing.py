"""The only writer of directories. It trusts no path, and follows no symbolic link below its root.

A file gets its modification time last, so one that has its size and time is complete.
"""

import contextlib
import errno
import os
import stat
import time
import zlib
from collections.abc import Callable, Iterable
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Self

from flurm.trees.listing import DIRECTORY, LINK, SAME_AS, SPARSE, Entry, Piece
from flurm.util.output_errors import write_all

MIN_SYNCED_BYTES = 1 << 20
"""A smaller file is not synced before it replaces another, which would take longer than copying it."""
_OPEN_PARENT = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY
_ZERO_BLOCK = bytes(4096)

Guard = Callable[[Entry, str, str], bool]
"""Gets a file or link that has arrived, its temporary path and its final one. Returns whether it may go there."""


class Writer:
    """Writes pieces below a directory. Use it as a context manager. Methods raise OSError, or ValueError for a path.

    Without a `temp_prefix`, the directory is FLURM's to fill: files are written in place, and existing directories get
    the tree's modes. With one, it is the user's: a file has a temporary name until it is whole and the `guard` agrees.
    """

    def __init__(
        self, root: str | Path, temp_prefix: str = "", guard: Guard | None = None, directory_fd: int | None = None
    ) -> None:
        """Open the directory, whose path may be relative to `directory_fd`."""
        self._root, self._temp_prefix, self._guard = Path(root), temp_prefix, guard
        self._parent = "", os.open(root, _OPEN_PARENT, dir_fd=directory_fd)
        self._root_fd = os.dup(self._parent[1])
        self._fd, self._linked_path = -1, ""
        self._directories: list[Entry] = []

    def __enter__(self) -> Self:
        """Return the writer."""
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        """Give the directories their times, unless there was an error."""
        try:
            for entry in () if kind else self._directories:
                parent, name = self._enter_parent(entry.path)
                with contextlib.suppress(PermissionError):  # It belongs to another user.
                    os.utime(name, ns=_times(entry), dir_fd=parent, follow_symlinks=False)
        finally:
            self._close_file()
            os.close(self._parent[1])
            os.close(self._root_fd)

    def write_all(self, pieces: Iterable[Piece]) -> None:
        """Write pieces in order."""
        for piece in pieces:
            self.write(*piece)

    def write(self, entry: Entry, offset: int, data: bytes | memoryview) -> None:
        """Write one piece. A later piece of a file continues what this or an earlier writer has begun."""
        try:
            parent, name = self._enter_parent(entry.path)
            if entry.kind == DIRECTORY:
                self._make_directory(parent, name, entry)
            elif not (offset and entry.path == self._linked_path):
                self._write_file(parent, name, entry, offset, data)
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self._root / entry.path)) from None

    def try_to_link(self, entry: Entry) -> bool:
        """Write an entry with `SAME_AS` as a hard link in place, and return whether that was possible."""
        parent, name = self._enter_parent(entry.path)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name, dir_fd=parent)
        return self._link(entry.target.partition(SAME_AS)[2], parent, name, entry)

    def discard(self, path: str) -> None:
        """Remove what has arrived of a file under its temporary name."""
        with contextlib.suppress(OSError):
            os.unlink(self._temp_name(path), dir_fd=self._enter_parent(path)[0])

    def _enter_parent(self, path: str) -> tuple[int, str]:
        directory, _, name = path.rpartition("/")
        if name in ("", ".", "..") or path[0] == "/":
            raise ValueError(f"unexpected path {path[:200]!r}")
        if directory != self._parent[0]:
            left, self._parent = self._parent, (directory, self._open_directory(directory))
            os.close(left[1])
        return self._parent[1], name

    def _open_directory(self, path: str) -> int:
        names = path.split("/") if path else []
        if not {"", ".", ".."}.isdisjoint(names):
            raise ValueError(f"unexpected path {path[:200]!r}")
        fd = os.dup(self._root_fd)
        for name in names:
            try:
                inner = os.open(name, _OPEN_PARENT | os.O_NOFOLLOW, dir_fd=fd)
            finally:
                os.close(fd)
            fd = inner
        return fd

    def _make_directory(self, parent: int, name: str, entry: Entry) -> None:
        mode, is_new = entry.mode & 0o777 | stat.S_IRWXU, False
        with contextlib.suppress(FileExistsError):
            os.mkdir(name, mode, dir_fd=parent)
            is_new = True
        found = os.lstat(name, dir_fd=parent).st_mode
        if stat.S_ISLNK(found) and self._temp_prefix:
            raise OSError(errno.ELOOP, "it is a symbolic link; to copy into its target, use SOURCE/. and name the link")
        if not stat.S_ISDIR(found):
            raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
        if found & 0o777 != mode and (is_new or not self._temp_prefix):
            with contextlib.suppress(PermissionError):  # Some file servers refuse to change modes.
                os.chmod(name, mode | found & stat.S_ISGID, dir_fd=parent)  # That bit comes from the parent.
        self._directories.append(entry)

    def _write_file(self, parent: int, name: str, entry: Entry, offset: int, data: bytes | memoryview) -> None:
        written = self._temp_name(entry.path) if self._temp_prefix else name
        try:
            if offset:
                self._continue_file(parent, written, offset)
            else:
                self._close_file()
                try:
                    self._create(parent, written, entry)
                except FileExistsError:
                    os.unlink(written, dir_fd=parent)
                    self._create(parent, written, entry)
            if self._fd >= 0:
                _append(self._fd, entry, data)
                if offset + len(data) < entry.size:
                    return
                self._complete_file(entry)
            if self._temp_prefix:
                self._replace(parent, written, name, entry)
        except BaseException as error:
            self._close_file()
            if self._temp_prefix:
                self.discard(entry.path)
            if not (offset and isinstance(error, FileNotFoundError) and _is_complete(parent, name, entry)):
                raise  # Otherwise the request with the last piece has been repeated.

    def _create(self, parent: int, name: str, entry: Entry) -> None:
        self._linked_path = ""
        if entry.kind == LINK:
            os.symlink(entry.target, name, dir_fd=parent)
            os.utime(name, ns=_times(entry), dir_fd=parent, follow_symlinks=False)
        elif (first := entry.target.partition(SAME_AS)[2]) and self._link(first, parent, name, entry):
            self._linked_path = entry.path
        else:
            self._fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)

    def _link(self, first: str, parent: int, name: str, entry: Entry) -> bool:
        """Make a hard link, unless the first file was left out or the file system has none."""
        directory, _, first_name = first.rpartition("/")
        fd = self._open_directory(directory)
        try:
            if not _is_complete(fd, first_name, entry):
                return False
            os.link(first_name, name, src_dir_fd=fd, dst_dir_fd=parent, follow_symlinks=False)
        except OSError as error:
            if error.errno == errno.EEXIST:
                raise
            return False
        finally:
            os.close(fd)
        return True

    def _continue_file(self, parent: int, name: str, offset: int) -> None:
        if self._fd < 0:
            self._fd = os.open(name, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
            if os.fstat(self._fd).st_size < offset:
                raise OSError(errno.EIO, "a piece of it is missing")
            os.ftruncate(self._fd, os.lseek(self._fd, offset, os.SEEK_SET))

    def _complete_file(self, entry: Entry) -> None:
        with contextlib.suppress(PermissionError):  # Some file servers refuse to change modes.
            os.fchmod(self._fd, entry.mode & 0o777 | stat.S_IRUSR)
        os.utime(self._fd, ns=_times(entry))
        if self._temp_prefix and entry.size >= MIN_SYNCED_BYTES:
            os.fsync(self._fd)
        self._close_file()

    def _replace(self, parent: int, temp: str, name: str, entry: Entry) -> None:
        with contextlib.suppress(FileNotFoundError):
            if stat.S_IFMT(os.lstat(name, dir_fd=parent).st_mode) not in (stat.S_IFREG, stat.S_IFLNK):
                raise OSError(errno.EEXIST, "it exists and is not a regular file")
        path = f"{self._root}/{entry.path}"
        if not self._guard or self._guard(entry, path.removesuffix(name) + temp, path):
            os.replace(temp, name, src_dir_fd=parent, dst_dir_fd=parent)
            if not self._linked_path:  # Renaming a hard link to another of its file leaves both.
                return
        self.discard(entry.path)

    def _temp_name(self, path: str) -> str:
        return f"{self._temp_prefix}-{zlib.crc32(os.fsencode(path)):x}"

    def _close_file(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)


def _times(entry: Entry) -> tuple[int, int]:
    return time.time_ns(), entry.mtime_ns  # Sites purge scratch files by their access time.


def _is_complete(parent: int, name: str, entry: Entry) -> bool:
    try:
        status = os.lstat(name, dir_fd=parent)
    except OSError:
        return False
    is_as_old = 0 <= entry.mtime_ns - status.st_mtime_ns < (1 if status.st_mtime_ns % 10**9 else 10**9)
    return stat.S_ISREG(status.st_mode) and status.st_size == entry.size and is_as_old


def _append(fd: int, entry: Entry, data: bytes | memoryview) -> None:
    """Append data to a file. One that had holes gets one for each block of zeros."""
    if not entry.is_marked(SPARSE):
        write_all(fd, data)
        return
    start, step, content = os.lseek(fd, 0, os.SEEK_CUR), len(_ZERO_BLOCK), bytes(data)
    offsets = range(0, len(content), step) if content.count(0) < len(content) else ()
    for is_hole, run in groupby(offsets, key=partial(content.startswith, _ZERO_BLOCK)):
        if not is_hole:
            first, *rest = run
            os.lseek(fd, start + first, os.SEEK_SET)
            write_all(fd, data[first : first + (1 + len(rest)) * step])
    os.ftruncate(fd, os.lseek(fd, start + len(content), os.SEEK_SET))
