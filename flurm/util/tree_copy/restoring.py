"""Reads a generation, and writes it to a directory with the permissions of the calling process.

No symbolic link is followed. A file gets its modification time last, so an interrupted restore can be repeated and then
skips the files that are complete.
"""

# Making a Path costs more than most of the calls here.
# ruff: noqa: PTH101, PTH102, PTH108, PTH211

import contextlib
import os
import shutil
import stat
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import groupby

from flurm.util.output_errors import write_all
from flurm.util.threads import create_thread_pool
from flurm.util.tree_copy import blobs, listing
from flurm.util.tree_copy.calls import BLOB_BYTES, MAX_IN_FLIGHT, Call, CopyError
from flurm.util.tree_copy.listing import DIRECTORY, FILE, LINK, LINKED, LOG, ORIGINAL, SPARSE, Entry

MAX_WAITING_ENTRIES = 5000
_HARD_LINK = "h"
"""The kind that a file gets during a restore if an earlier one has its inode. `target` is the path of that one."""
_ZERO_BLOCK = bytes(4096)

Piece = tuple[Entry, int, memoryview]
"""An entry, an offset in its file, and the data there."""


def read_pieces(call: Call, entries: Iterable[Entry]) -> Iterator[Piece]:
    """Yield at least one piece for each entry, while later blobs are fetched. `call` must be thread-safe.

    Raises CopyError.
    """
    waiting: deque[tuple[Entry, int, Future[bytes] | None]] = deque()
    recent: dict[str, Future[bytes]] = {}
    started: deque[int] = deque()
    """The numbers of the waiting pieces that have started a request."""
    done = 0

    def finish_piece() -> Piece:
        entry, offset, blob = waiting.popleft()
        length = min(BLOB_BYTES, entry.size - offset) if entry.kind in (FILE, LOG) else 0
        try:
            data = memoryview(blob.result() if blob else b"")[entry.offset : entry.offset + length]
        except CopyError as error:
            raise listing.name_damage(error, entry.path) from None
        if len(data) != length:
            raise CopyError(blobs.DAMAGED, f"{entry.path} is damaged: a stored part has the wrong size")
        return entry, offset, data

    with create_thread_pool("reads a copy", MAX_IN_FLIGHT) as pool:
        for entry in entries:
            for index, name in enumerate(entry.blob_names() or [""]):
                if name:
                    if (blob := recent.pop(name, None)) is None:
                        blob = pool.submit(blobs.fetch, call, name)
                        started.append(done + len(waiting))
                    recent[name] = blob
                    if len(recent) > MAX_IN_FLIGHT:
                        del recent[next(iter(recent))]
                waiting.append((entry, index * BLOB_BYTES, recent.get(name)))
                while len(started) > MAX_IN_FLIGHT or len(waiting) > MAX_WAITING_ENTRIES:
                    yield finish_piece()
                    if started and started[0] == done:
                        started.popleft()
                    done += 1
        while waiting:
            yield finish_piece()


def restore_tree(
    call: Call,
    pages: Sequence[str],
    root: str,
    *,
    left_out: Container[str] = (),
    progress: Callable[[int], None] = lambda size: None,
) -> None:
    """Make an existing directory equal to a generation, which deletes what that lacks. Raises CopyError or OSError.

    The paths in `left_out` and those of the generation's originals stay as they are.
    """
    if not pages:
        return
    for found, wanted in listing.pair_up(listing.walk(root, left_out), listing.read_entries(call, pages)):
        if found and found.path and not (wanted and _may_stay(found, wanted)):
            _remove(root, found)
    entries = (entry for entry in listing.read_entries(call, pages) if entry.path not in left_out)
    fd, directories = -1, list[Entry]()
    try:
        for entry, offset, data in read_pieces(call, _list_missing(root, entries)):
            path = f"{root}/{entry.path}"
            if entry.kind == DIRECTORY:
                _finish_directories(root, directories, entry.path)
                _make_directory(path)
                directories.append(entry)
            elif entry.kind == LINK:
                os.symlink(entry.target, path)
                os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=False)
            elif entry.kind == _HARD_LINK:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(path)
                os.link(f"{root}/{entry.target}", path, follow_symlinks=False)
            else:
                if not offset:
                    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
                write_piece(fd, entry, data)
                progress(len(data))
                if offset + len(data) == entry.size:
                    os.fchmod(fd, entry.mode & 0o777)
                    os.utime(fd, ns=(entry.mtime_ns, entry.mtime_ns))
                    fd, finished = -1, fd
                    os.close(finished)
        _finish_directories(root, directories, "")
    finally:
        if fd >= 0:
            os.close(fd)


def _may_stay(found: Entry, wanted: Entry) -> bool:
    if wanted.kind in (FILE, LOG):
        return (found.kind, found.size, found.mtime_ns, found.mode) == (FILE, wanted.size, wanted.mtime_ns, wanted.mode)
    return found.kind == FILE if wanted.kind == ORIGINAL else (found.kind, found.target) == (wanted.kind, wanted.target)


def _list_missing(root: str, entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield the entries that have to be written, and all directories and hard links."""
    first_paths: dict[object, str] = {}
    for entry in entries:
        is_linked = entry.kind == FILE and LINKED in entry.target
        if is_linked and (first := first_paths.setdefault(entry.version, entry.path)) != entry.path:
            yield Entry(_HARD_LINK, entry.path, target=first)
        elif entry.kind == DIRECTORY:
            if entry.path:
                yield entry
        elif entry.kind in (FILE, LOG, LINK) and not os.path.lexists(f"{root}/{entry.path}"):
            yield entry


def write_piece(fd: int, entry: Entry, data: memoryview) -> None:
    """Append data to a file. One that had holes gets one for each block of zeros. Raises OSError."""
    if SPARSE not in entry.target:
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


def _remove(root: str, found: Entry) -> None:
    path = f"{root}/{found.path}"
    if found.kind == DIRECTORY:
        shutil.rmtree(path)
    elif found.kind in (FILE, LINK):
        os.unlink(path)


def _make_directory(path: str) -> None:
    try:
        os.mkdir(path, 0o700)
    except FileExistsError:
        if not stat.S_ISDIR(os.lstat(path).st_mode):
            raise
        os.chmod(path, 0o700)


def _finish_directories(root: str, directories: list[Entry], next_path: str) -> None:
    """Set the mode and time of the directories that do not contain `next_path`."""
    while directories and not next_path.startswith(directories[-1].path + "/"):
        entry = directories.pop()
        os.chmod(f"{root}/{entry.path}", entry.mode & 0o777 | 0o700)
        os.utime(f"{root}/{entry.path}", ns=(entry.mtime_ns, entry.mtime_ns))
