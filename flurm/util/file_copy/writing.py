"""The destination of a copy.

No symbolic link below the destination directory is followed, so a page cannot write outside it. A file has a temporary
name until its last piece has arrived.
"""

import binascii
import contextlib
import errno
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.util.file_copy import pages
from flurm.util.file_copy.pages import CONTENTS, DIRECTORY, FAILED, FILE, LINK, SKIPPED, Entry

MIN_SYNCED_BYTES = 1 << 20
"""Smaller files are not synced, which would take longer than copying them."""
_OPEN_DIRECTORY = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY

Guard = Callable[[Entry, Path, Path], Entry | None]
"""Gets a file or link that has arrived, its temporary path and its final one. Returns why it is left out, or None."""


class Destination(NamedTuple):
    """The directory that receives a copy, the source's new name or "", and the name of the copy's marker file."""

    directory: Path
    name: str
    marker: str


def prepare(path: Path, marker: str, *, is_directory: bool) -> Destination:
    """Resolve a destination as cp does, and mark it. With `is_directory`, create it if needed. Raises OSError."""
    if is_directory:
        try:
            path.mkdir(parents=True, exist_ok=True)
        except FileExistsError:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(path)) from None
    if path.is_symlink():
        path = Path(os.path.realpath(path))
    destination = Destination(path, "", marker) if path.is_dir() else Destination(path.parent, path.name, marker)
    try:
        (destination.directory / marker).touch(0o600)
    except PermissionError:
        pass  # Its subdirectories may be writable.
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(destination.directory)) from None
    return destination


def finish(destination: Destination, unfinished: Iterable[str]) -> None:
    """Remove the marker, and what has arrived of the files with these paths."""
    with contextlib.suppress(OSError):
        (destination.directory / destination.marker).unlink()
    for path in unfinished:
        _discard(destination, path)


def write_page(
    destination: Destination, entries: Iterable[tuple[Entry, memoryview]], guard: Guard | None
) -> list[Entry]:
    """Store entries, and return those that are left out. Raises OSError."""
    left_out = []
    for entry, piece in entries:
        if entry.kind == LINK and not pages.is_inner_link(entry.path, entry.text):
            left_out.append(Entry(SKIPPED, entry.path, f"it is a link to {entry.text}, outside the copy"))
        elif entry.kind in (SKIPPED, FAILED):
            _discard(destination, entry.path)
            left_out.append(entry)
        elif names := _rename(destination, entry.path):
            path = destination.directory.joinpath(*names)
            try:
                with _open_parent(destination, names) as parent:
                    if refusal := _store(parent, path, _temp_name(destination, entry.path), entry, piece, guard):
                        left_out.append(refusal)
            except OSError as error:
                raise OSError(error.errno, error.strerror, str(path)) from None
        elif entry.kind != DIRECTORY:
            left_out.append(Entry(FAILED, entry.path, os.strerror(errno.ENOTDIR)))
    return left_out


def _rename(destination: Destination, path: str) -> list[str]:
    first, *rest = path.split("/")
    return rest if destination.name == CONTENTS else [destination.name or first, *rest]


def _temp_name(destination: Destination, path: str) -> str:
    return f"{destination.marker}-{binascii.crc32(os.fsencode(path)):x}"


def _discard(destination: Destination, path: str) -> None:
    with contextlib.suppress(OSError), _open_parent(destination, _rename(destination, path)) as parent:
        os.unlink(_temp_name(destination, path), dir_fd=parent)


@contextlib.contextmanager
def _open_parent(destination: Destination, names: list[str]) -> Iterator[int]:
    fd = os.open(destination.directory, _OPEN_DIRECTORY)
    try:
        for name in names[:-1]:
            parent, fd = fd, os.open(name, _OPEN_DIRECTORY | os.O_NOFOLLOW, dir_fd=fd)
            os.close(parent)
        yield fd
    finally:
        os.close(fd)


def _store(parent: int, path: Path, temp: str, entry: Entry, piece: memoryview, guard: Guard | None) -> Entry | None:
    name = path.name
    try:
        existing = os.lstat(name, dir_fd=parent)
    except FileNotFoundError:
        existing = None
    if entry.kind == DIRECTORY:
        if existing is None:
            os.mkdir(name, entry.mode & 0o777 | 0o700, dir_fd=parent)
        elif stat.S_ISLNK(existing.st_mode):
            raise OSError(errno.ELOOP, "it is a symbolic link; to copy into its target, use SOURCE/. and name the link")
        elif not stat.S_ISDIR(existing.st_mode):
            raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
        return None
    if existing and not (stat.S_ISREG(existing.st_mode) or stat.S_ISLNK(existing.st_mode)):
        raise OSError(errno.EEXIST, "it exists and is not a regular file")
    try:
        if entry.kind == FILE:
            _write_piece(parent, temp, entry, piece)
        else:
            os.symlink(entry.text, temp, dir_fd=parent)
        if entry.offset + entry.length == entry.size:
            if guard and (refusal := guard(entry, path.with_name(temp), path)):
                os.unlink(temp, dir_fd=parent)
                return refusal
            os.replace(temp, name, src_dir_fd=parent, dst_dir_fd=parent)
    except BaseException as error:
        with contextlib.suppress(OSError):
            os.unlink(temp, dir_fd=parent)
        is_repeated = entry.offset and existing and (existing.st_size, int(existing.st_mtime)) == _stamp(entry)
        if not (is_repeated and isinstance(error, FileNotFoundError)):
            raise
    return None


def _stamp(entry: Entry) -> tuple[int, int]:
    return entry.size, entry.mtime_ns // 10**9


def _write_piece(parent: int, temp: str, entry: Entry, piece: memoryview) -> None:
    flags = os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | (0 if entry.offset else os.O_CREAT)
    with open(os.open(temp, flags, entry.mode & 0o777 | 0o600, dir_fd=parent), "wb") as file:
        if os.fstat(file.fileno()).st_size < entry.offset:
            raise OSError(errno.EIO, "a piece of it is missing")
        file.seek(entry.offset)
        file.write(piece)
        file.flush()
        os.utime(file.fileno(), ns=(entry.mtime_ns, entry.mtime_ns))
        if entry.size >= MIN_SYNCED_BYTES:
            os.fsync(file.fileno())
