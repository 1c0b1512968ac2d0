"""The source of a copy. Its entries are visited in sorted order, so a page can start after any of them."""

import binascii
import os
import stat
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.util.file_copy import pages
from flurm.util.file_copy.pages import DIRECTORY, FAILED, FILE, LINK, SKIPPED, Entry

OVERLAP_BYTES = 4096
ENTRY_BYTES = 100
"""About what an entry adds to a page, apart from its strings."""
_CHANGED = "it changed while it was being copied"


class Cursor(NamedTuple):
    """The last entry of a page and, if that is an unfinished file, what identifies its content."""

    path: str = ""
    offset: int = 0
    size: int = 0
    inode: int = 0
    mtime_ns: int = 0
    overlap_crc: int = 0


def list_sources(directory: Path, pattern: str) -> list[str]:
    """Return the name itself if it exists, or else the names that match it. Raises OSError."""
    try:
        (directory / pattern).lstat()
    except FileNotFoundError, NotADirectoryError:
        is_pattern = pages.has_wildcard(pattern) and directory.is_dir()
        return [name for name in _list(directory) if pages.is_selected(name, pattern)] if is_pattern else []
    return [] if pattern == pages.PRIVATE_NAME else [pattern]


def list_entries(directory: Path, name: str) -> Iterator[Entry]:
    """Yield the entries at and below a name, without their data."""
    return _walk(directory, [name], [], pages.TEMP_PREFIX, ())


def read_page(
    directory: Path, pattern: str, cursor: Cursor, marker: str, left_out: Collection[str]
) -> tuple[list[Entry], bytes, Cursor | None]:
    """Return the entries after `cursor`, their data, and the next cursor unless they are the last. Raises OSError.

    A directory that contains `marker` is the copy's destination, which a shared file system can put inside the source.
    """
    entries: list[Entry] = []
    pieces, room = list[bytes](), pages.PAGE_BYTES
    after = cursor.path.split("/") if cursor.path else []

    def remaining() -> Iterator[Entry]:
        if cursor.offset:
            yield Entry(FILE, cursor.path)
        for name in list_sources(directory, pattern):
            yield from _walk(directory, [name], after, marker, left_out)

    for entry in remaining():
        if entries and (len(entries) == pages.MAX_ENTRIES or entry.size >= room):
            return entries, b"".join(pieces), Cursor(entries[-1].path)
        unfinished = None
        if entry.kind == FILE:
            start = cursor if entry.path == cursor.path else Cursor(entry.path)
            entry, piece, unfinished = _read_piece(directory, start, room)
            pieces.append(piece)
        entries.append(entry)
        if unfinished:
            return entries, b"".join(pieces), unfinished
        room -= entry.length + ENTRY_BYTES + len(ascii(entry.path + entry.text))
    return entries, b"".join(pieces), None


def _list(directory: Path) -> list[str]:
    names = os.listdir(directory)  # noqa: PTH208
    return sorted(name for name in names if not name.startswith(pages.TEMP_PREFIX) and name != pages.PRIVATE_NAME)


def _walk(root: Path, names: list[str], after: list[str], marker: str, left_out: Collection[str]) -> Iterator[Entry]:
    """Yield the entries at and below a path that come after another. Only a source that is a link is followed."""
    is_new = names > after
    if not is_new and names != after[: len(names)]:
        return
    path, location, children = "/".join(names), root.joinpath(*names), list[str]()
    try:
        status = location.stat(follow_symlinks=len(names) == 1)
        if stat.S_ISREG(status.st_mode):
            entry = Entry(FILE, path, size=status.st_size)
        elif stat.S_ISLNK(status.st_mode):
            entry = Entry(LINK, path, os.readlink(location))  # noqa: PTH115
        elif not stat.S_ISDIR(status.st_mode):
            entry = Entry(SKIPPED if names[1:] else FAILED, path, "it is not a regular file")
        elif (location / marker).exists():
            entry = Entry(FAILED, path, "it is the destination of this copy")
        elif len(names) == pages.MAX_DEPTH:
            entry = Entry(FAILED, path, "it is nested too deeply")
        else:
            entry, children = Entry(DIRECTORY, path, mode=status.st_mode), _list(location)
    except OSError as error:
        # A running job may remove its temporary files.
        kind = SKIPPED if isinstance(error, FileNotFoundError) and names[1:] else FAILED
        entry = Entry(kind, path, error.strerror or "")
    if is_new or (entry.kind == FAILED and names != after):
        yield entry
    for child in children:
        if child not in left_out:
            yield from _walk(root, [*names, child], after, marker, left_out)


def _read_piece(root: Path, at: Cursor, max_bytes: int) -> tuple[Entry, bytes, Cursor | None]:
    """Read the next piece of a file. One that only grows, such as a log, is copied up to its size at the start."""
    try:
        with open(os.open(root / at.path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb") as file:
            status = os.fstat(file.fileno())
            if not at.offset:
                at = Cursor(at.path, 0, status.st_size, status.st_ino, status.st_mtime_ns)
            file.seek(max(0, at.offset - OVERLAP_BYTES))
            overlap = file.read(at.offset - file.tell())
            piece = file.read(length := min(max_bytes, at.size - at.offset))
            status = os.fstat(file.fileno())
    except OSError as error:
        return Entry(FAILED, at.path, error.strerror or ""), b"", None
    is_intact = status.st_size > at.size or (status.st_size, status.st_mtime_ns) == (at.size, at.mtime_ns)
    if not is_intact or (status.st_ino, binascii.crc32(overlap), len(piece)) != (at.inode, at.overlap_crc, length):
        return Entry(FAILED, at.path, _CHANGED), b"", None
    crc = binascii.crc32((overlap + piece[-OVERLAP_BYTES:])[-OVERLAP_BYTES:])
    following = at._replace(offset=at.offset + length, overlap_crc=crc) if at.offset + length < at.size else None
    return Entry(FILE, at.path, "", status.st_mode, at.mtime_ns, at.size, at.offset, length), piece, following
