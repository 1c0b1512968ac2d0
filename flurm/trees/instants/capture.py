"""Keeps the content that changed files have at one instant, so that it can be sent while the job goes on."""

import contextlib
import fcntl
import os
import tempfile
import time
import zlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Self

from flurm.trees.instants.open_files import SQLITE_SUFFIXES, TAIL_BYTES, Role, is_text, read_start, read_tail
from flurm.trees.listing import BLOB_BYTES, FILE, LOG, MAX_NAMED_CHUNKS, MAX_PACKED_BYTES, Entry
from flurm.trees.packing import ChangedError, Read, read_chunks, read_closed_file
from flurm.trees.sending import LOST, Change, omit
from flurm.trees.walking import Tree, is_open_for_writing, read_at
from flurm.util.output_errors import write_all

MAX_ASIDE_BYTES, MAX_HELD_BYTES, MAX_OPEN_FILES = 64 << 20, 16 << 20, 500
"""The most that one instant copies within the disk, holds in memory, and keeps open."""
READ_TIME_S = 0.05
TOO_LARGE = "it is too large to copy while it changes"
_FICLONE, _COPY_BYTES = 0x40049409, 256 << 10


class SaveUnderWayError(ChangedError):
    """A file is open for writing, and nothing says that it is not a save."""


def list_companions(path: str) -> list[str]:
    """Return the paths of an SQLite database and its journals, given any of them."""
    base = next((path.removesuffix(suffix) for suffix in SQLITE_SUFFIXES if path.endswith(suffix)), path)
    return [base, *(base + suffix for suffix in SQLITE_SUFFIXES)]


class Capture:
    """The files of one instant. Use it as a context manager. Methods raise ChangedError or OSError.

    A file that is open is copied, unless it is a large log. So is a closed one, as far as there is time and room. The
    others are read later, and the instant is lost if one of them has changed by then.
    """

    def __init__(self, tree: Tree, scratch: Path, max_aside_bytes: int, *, clones: bool) -> None:
        """Prepare to put files into `scratch`, which is on the tree's file system. `clones` allows reflinks."""
        self._tree, self._scratch, self._room, self._clones = tree, scratch, max_aside_bytes, clones
        self._files, self._readers = contextlib.ExitStack(), dict[str, Read]()
        self._held_bytes = self._open_files = self.aside_bytes = 0
        self.has_cloned = False

    def __enter__(self) -> Self:
        """Return the capture."""
        return self

    def __exit__(self, *_: object) -> None:
        """Delete what was set aside."""
        self._files.close()

    def set_aside(self, changes: Sequence[Change], roles: Mapping[str, Role]) -> list[Change]:
        """Keep the changed files, of which those with `roles` are in use. Return the changes as they count."""
        deadline_s, entries = time.monotonic() + READ_TIME_S, dict[str, Entry]()
        files = [change.new for change in changes if change.new and change.new.kind == FILE]
        sent = {change.path: change.old for change in changes}
        for entry in sorted(files, key=lambda entry: (entry.path not in roles, entry.size)):
            if entry.path in roles or entry.size > MAX_PACKED_BYTES or time.monotonic() < deadline_s:
                try:
                    entries[entry.path] = self._keep(entry, roles.get(entry.path), sent[entry.path])
                except PermissionError as error:
                    entries[entry.path] = omit(entry, error.strerror or "")
                except FileNotFoundError, NotADirectoryError:
                    raise ChangedError(entry.path) from None
        too_large = {
            path for each in entries.values() if each.target == TOO_LARGE for path in list_companions(each.path)
        }
        entries |= {entry.path: omit(entry, TOO_LARGE) for entry in files if entry.path in too_large}
        return [change._replace(new=entries.get(change.path, change.new)) for change in changes]

    def read(self, entry: Entry) -> Iterator[bytes]:
        """Yield the content that a file had at the instant."""
        yield from self._readers.get(entry.path, partial(read_closed_file, self._tree))(entry)

    def _keep(self, entry: Entry, role: Role | None, sent: Entry | None) -> Entry:
        with contextlib.ExitStack() as opened:
            opened.callback(os.close, fd := self._tree.open(entry.path))
            if role is None and is_open_for_writing(fd):
                raise SaveUnderWayError(entry.path)
            if entry.size <= MAX_PACKED_BYTES and (role or self._held_bytes < MAX_HELD_BYTES):
                content = read_at(fd, 0, entry.size)
                self._held_bytes += entry.size
                self._readers[entry.path] = lambda _: [content]
            elif self._open_files == MAX_OPEN_FILES:
                return omit(entry, TOO_LARGE) if role else entry
            elif role is not Role.LOG and (copy := self._copy(fd, entry.size)) is not None:
                self._readers[entry.path] = partial(_read_beginning, copy, None)
            elif role is Role.LIVE:
                return omit(entry, TOO_LARGE)
            else:
                # A program may open its log again for each line.
                is_log = role is Role.LOG or is_text(read_start(fd))
                self._readers[entry.path] = (
                    partial(_read_beginning, fd, read_tail(fd, entry.size)) if is_log else partial(read_chunks, fd)
                )
                if role is Role.LOG:
                    entry = entry._replace(blobs=_list_kept_chunks(fd, entry, sent), digest=_sample(fd, entry.size))
                self._files.push(opened.pop_all())
                self._open_files += 1
            status = os.fstat(fd)
        if (
            status.st_ino != entry.inode
            or status.st_size < entry.size
            or (role is None and status.st_mtime_ns != entry.mtime_ns)
        ):
            raise ChangedError(entry.path)
        if role is Role.LIVE:  # A write through a map need not change its times, so it must never count as unchanged.
            return entry._replace(ctime_ns=0)
        return entry._replace(kind=LOG) if role is Role.LOG else entry

    def _copy(self, fd: int, size: int) -> int | None:
        """Return a descriptor of a copy of a file, or None if that would take too long or the disk is full."""
        if size > self._room and not self._clones:
            return None
        try:
            copy = self._files.enter_context(tempfile.TemporaryFile(buffering=0, dir=self._scratch)).fileno()  # noqa: SIM115
            self._open_files += 1
            if size > self._room:
                fcntl.ioctl(copy, _FICLONE, fd)
                self.has_cloned = True
                return copy
            self._room, self.aside_bytes = self._room - size, self.aside_bytes + size
            for offset in range(0, size, _COPY_BYTES):
                write_all(copy, read_at(fd, offset, min(_COPY_BYTES, size - offset)))
        except OSError:
            return None
        return copy


def _sample(fd: int, size: int) -> int:
    """Return a checksum of both ends of a file's first `size` bytes."""
    return zlib.crc32(read_tail(fd, TAIL_BYTES) + read_tail(fd, size))


def _list_kept_chunks(fd: int, entry: Entry, sent: Entry | None) -> Sequence[str]:
    """Return the full chunks of a log that the holder has, if the log has only grown since they were sent."""
    if not (sent and sent.kind == LOG and sent.inode == entry.inode and sent.ctime_ns != LOST):
        return ()
    has_grown = BLOB_BYTES <= sent.size <= entry.size <= MAX_NAMED_CHUNKS * BLOB_BYTES
    return sent.blobs[: sent.size // BLOB_BYTES] if has_grown and _sample(fd, sent.size) == sent.digest else ()


def _read_beginning(fd: int, tail: bytes | None, entry: Entry) -> Iterator[bytes]:
    """Read a file up to its size at the instant. A log must still have its `tail` there, or it has been rewritten."""
    for offset in range(len(entry.blobs) * BLOB_BYTES, entry.size, BLOB_BYTES):
        chunk = read_at(fd, offset, length := min(BLOB_BYTES, entry.size - offset))
        status = os.fstat(fd)
        is_rewritten = status.st_size == entry.size and status.st_mtime_ns != entry.mtime_ns
        if len(chunk) < length or (tail is not None and (is_rewritten or read_tail(fd, entry.size) != tail)):
            raise ChangedError(entry.path)
        yield chunk
