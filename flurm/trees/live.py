"""A directory that is in use, as one end of `flurm cp`. `perform` runs where it is, and `LiveTree` reads through that.

That end keeps no state, and each request can be repeated, so a copy continues after a lost connection.
"""

import errno
import os
import time
import zlib
from collections.abc import Callable, Container, Iterator
from itertools import chain, islice, takewhile
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.trees import messages as m
from flurm.trees import rows
from flurm.trees.calls import Call, CopyError
from flurm.trees.destination import CONTENTS, Destination
from flurm.trees.listing import FAILED, FILE, HELD, LINKED, SKIPPED, Entry, Piece, sort_key
from flurm.trees.source import TEMP_PREFIX, IsHeld, Selection, holds_nothing
from flurm.trees.walking import Tree, describe, read_at
from flurm.util.disk_space import FILE_OVERHEAD_BYTES
from protocol.job_directory import SUBMISSION_NAME

MEASURE_TIME_S, OVERLAP_BYTES = 10.0, 4096
MAX_SAVE_WAIT_S, SAVE_WAIT_S, SAVE_POLL_S = 600.0, 2.0, 0.02
"""How long a reader waits for a file that is being saved, how long in one request, and how often it looks."""
CLOCK_TICK_NS = 20_000_000
"""Two changes of a file within this time can have the same timestamp."""
VENV_NAME = ".venv"
"""A symbolic link with this name leads to a Python environment of its host, and is part of no tree."""
_UNFINISHED = "it is still being saved"
_CHANGED = "it changed while it was being copied"


class Cursor(NamedTuple):
    """The last entry of a page and, if that is an unfinished file, what identifies its content."""

    path: str = ""
    offset: int = 0
    size: int = 0
    inode: int = 0
    mtime_ns: int = 0
    overlap_crc: int = 0
    ctime_ns: int = 0
    """0 if the content could change without this changing."""


class LiveTree(NamedTuple):
    """The `Source` for a directory that answers through `call`."""

    call: Call
    is_submission: bool = False
    on_wait: Callable[[str], None] = lambda path: None
    """Is told once of each file whose save is being waited for."""

    def find(self, selection: Selection) -> m.Found:
        """Say whether the directory has anything that is selected."""
        return self.call(m.Find(selection.directory, selection.pattern))

    def measure(self, selection: Selection) -> int:
        """Return about how much space a copy of the selection takes."""
        return self.call(m.Measure(selection.directory, selection.pattern)).size

    def read(
        self, selection: Selection, marker: str = TEMP_PREFIX, name: str = "", is_held: IsHeld = holds_nothing
    ) -> Iterator[Piece]:
        """Yield the selected entries and what is in them. After a page with a held file, the rest is listed first."""
        request, deadlines_s = self.request_page(selection, marker, name, []), dict[str, float]()
        while True:
            page, pieces = self._fetch(request, selection, deadlines_s)
            held = {entry.path for entry, offset, _ in pieces if not offset and is_held(entry)}
            wanted, cursor = [], page.cursor
            for entry, offset, data in pieces:
                if entry.path in held:
                    yield Entry(HELD, entry.path), 0, b""
                elif page.is_listing and entry.kind == FILE:
                    wanted.append(entry.path)
                else:
                    yield entry, offset, data
            rest: list[str | int] | None = request.cursor if wanted else None
            while rest is not None:
                part, content = self._fetch(
                    replace(request, cursor=rest, lists=False, only=wanted), selection, deadlines_s
                )
                yield from content
                rest = part.cursor
            if cursor is None:
                return
            request = replace(
                request, cursor=cursor[:1] if cursor[0] in held else cursor, lists=request.lists or bool(held)
            )

    def _fetch(
        self, request: m.Read, selection: Selection, deadlines_s: dict[str, float]
    ) -> tuple[m.Page, list[Piece]]:
        while path := (page := self.call(request)).waiting_for:
            if path not in deadlines_s:
                self.on_wait(path)
            if time.monotonic() >= deadlines_s.setdefault(path, time.monotonic() + MAX_SAVE_WAIT_S):
                page = m.Page(rows.PageBuilder([(Entry(FAILED, path, target=_UNFINISHED), 0, b"")]).rows, [path])
                break
        if page.cursor in ([], request.cursor):
            raise CopyError(errno.EBADMSG, "the node sent the same page twice")
        try:
            return page, list(rows.parse(page.entries, page.data, selection))
        except ValueError as error:
            raise CopyError(errno.EBADMSG, f"the node sent invalid data: {error}") from None

    def request_page(self, selection: Selection, marker: str, name: str, cursor: list[str | int]) -> m.Read:
        """Return the request for the page after a cursor."""
        name = CONTENTS if selection.is_contents else name
        return m.Read(selection.directory, selection.pattern, cursor, marker, name, self.is_submission)


class Directory(NamedTuple):
    """A directory on this host."""

    root: Path
    hidden: Container[str] = ()
    """The names that are read only if they are the source itself."""
    is_being_saved: Callable[[int], bool] = lambda fd: False
    may_have_writer: Callable[[int], bool] = lambda fd: True


def perform(served: Directory, request: Any, /) -> Any:
    """Perform a `DirectoryRequest`. Raises CopyError or ValueError."""
    try:
        return _perform(served.root / request.path, served, request)
    except OSError as error:
        text = f"{os.fsdecode(error.filename or request.path)}: {error.strerror}"
        raise CopyError(error.errno or errno.EIO, text) from None


def _perform(directory: Path, served: Directory, request: m.DirectoryRequest) -> object:
    if isinstance(request, m.Prepare):
        prepared = Destination.prepare(directory, request.marker, is_directory=request.is_directory)
        return m.Prepared(str(prepared.directory), prepared.name)
    selection = Selection(request.path, request.pattern)
    match request:
        case m.Find():
            if not (names := _list_sources(directory, selection)):
                return m.Found()
            status = (directory / names[0]).lstat()
            return m.Found(f"{status.st_ino} {status.st_ctime_ns}", names == [selection.pattern])
        case m.Measure():
            size, deadline_s = 0, time.monotonic() + MEASURE_TIME_S
            for entry in open_sources(directory, selection)[1]:
                size += entry.size + FILE_OVERHEAD_BYTES
                if time.monotonic() > deadline_s:
                    break
            return m.Size(size)
        case m.Read():
            return _read_page(directory, selection, served, request)
        case m.Write(marker=marker, name=name):
            left_out = Destination(directory, name, marker).write(rows.parse(request.entries, request.data, selection))
            return m.Page(rows.PageBuilder((entry, 0, b"") for entry in left_out).rows)
        case m.Finish(marker=marker, name=name):
            Destination(directory, name, marker).finish(request.paths)
            return m.Done()


def _list_sources(directory: Path, selection: Selection) -> list[str]:
    """Return the name itself if it exists, or else the names that match it."""
    try:
        (directory / selection.pattern).lstat()
    except FileNotFoundError, NotADirectoryError:
        names = os.listdir(directory) if selection.has_wildcard and directory.is_dir() else ()  # noqa: PTH208
        return sorted(name for name in names if selection.matches(name) and not _is_private(name))
    return [] if selection.pattern == SUBMISSION_NAME else [selection.pattern]


def _is_private(name: str) -> bool:
    return name == SUBMISSION_NAME or name.startswith(TEMP_PREFIX)


def open_sources(
    directory: Path, selection: Selection, hidden: Container[str] = (), marker: str = TEMP_PREFIX, after: str = ""
) -> tuple[Tree, Iterator[Entry]]:
    """Return a tree, and its selected entries after a path. Only a source that is a link is followed."""

    def is_left_out(path: str) -> bool:
        parent, _, name = path.rpartition("/")
        return bool(parent) and (name in hidden or _is_private(name) or is_venv_link(tree, path))

    def walk(name: str) -> Iterator[Entry]:
        for entry in tree.walk(name, after or None):
            yield entry._replace(kind=FAILED) if entry.kind == SKIPPED and entry.path == name else entry

    names = _list_sources(directory, selection)
    followed = {name: os.path.realpath(directory / name) for name in names if (directory / name).is_symlink()}
    # A shared file system can put the destination inside the source.
    refusals = {marker: (FAILED, "it is the destination of this copy")}
    tree = Tree(str(directory), is_left_out, followed, refusals, crosses_mounts=True)
    return tree, chain.from_iterable(map(walk, names))


def is_venv_link(tree: Tree, path: str) -> bool:
    """Return whether an entry is a symbolic link with `VENV_NAME`."""
    return f"/{path}".endswith(f"/{VENV_NAME}") and Path(tree.locate(path)).is_symlink()


def _read_page(directory: Path, selection: Selection, served: Directory, request: m.Read) -> m.Page:
    # Replacing a file with its own copy would cut off a job that is writing to it.
    if request.name in ("", selection.pattern) and (directory / request.marker).exists():
        raise CopyError(errno.EINVAL, "the source and the destination are the same file")
    cursor, page = Cursor(*request.cursor), rows.PageBuilder()  # type: ignore[arg-type]
    tree, entries = open_sources(directory, selection, served.hidden, request.marker, cursor.path)
    if request.lists and not cursor.offset:
        page = rows.PageBuilder((entry, 0, b"") for entry in islice(entries, rows.MAX_ROWS))
        return m.Page(page.rows, [page.rows[-1][1]] if len(page.rows) == rows.MAX_ROWS else None, is_listing=True)
    if request.only:
        only, last = set(request.only), sort_key(request.only[-1])
        entries = (each for each in takewhile(lambda each: sort_key(each.path) <= last, entries) if each.path in only)
    for entry in chain([Entry(FILE, cursor.path)] if cursor.offset else [], entries):
        if not page.has_room(entry.size):
            return m.Page(page.rows, [*Cursor(page.rows[-1][1])], page.data)
        if entry.kind != FILE:
            page.add(entry, 0, b"")
            continue
        at = cursor if entry.path == cursor.path else Cursor(entry.path)
        try:
            with open(tree.open(entry.path), "rb", buffering=0) as file:
                is_ready = at.offset or _await_save(served, file.fileno(), 0 if page.rows else SAVE_WAIT_S)
                piece, unfinished = _read_piece(served, file.fileno(), at, page.room) if is_ready else (None, None)
        except OSError as error:
            is_gone = isinstance(error, FileNotFoundError) and "/" in entry.path and not at.offset
            piece, unfinished = (
                (Entry(SKIPPED if is_gone else FAILED, entry.path, target=error.strerror or ""), 0, b""),
                None,
            )
        if piece is None:
            if page.rows:
                return m.Page(page.rows, [*Cursor(page.rows[-1][1])], page.data)
            return m.Page([], request.cursor, waiting_for=entry.path)
        page.add(*piece)
        if unfinished:
            return m.Page(page.rows, [*unfinished], page.data)
    return m.Page(page.rows, None, page.data)


def _await_save(served: Directory, fd: int, timeout_s: float) -> bool:
    deadline_s = time.monotonic() + timeout_s
    while served.is_being_saved(fd):
        if time.monotonic() >= deadline_s:
            return False
        time.sleep(SAVE_POLL_S)
    return True


def _read_piece(served: Directory, fd: int, at: Cursor, max_bytes: int) -> tuple[Piece, Cursor | None]:
    """Read the next piece of a file. One that only grows, such as a log, is copied up to its size at the start."""
    if not at.offset:
        status = os.fstat(fd)
        tick_ns = CLOCK_TICK_NS if status.st_ctime_ns % 10**9 else 2 * 10**9
        is_settled = time.time_ns() - status.st_ctime_ns > tick_ns and not served.may_have_writer(fd)
        at = Cursor(at.path, 0, status.st_size, status.st_ino, status.st_mtime_ns, 0, status.st_ctime_ns * is_settled)
    overlap = read_at(fd, max(0, at.offset - OVERLAP_BYTES), min(at.offset, OVERLAP_BYTES)) if at.offset else b""
    data = read_at(fd, at.offset, length := min(max_bytes, at.size - at.offset))
    status = os.fstat(fd)
    is_intact = status.st_size > at.size or (status.st_size, status.st_mtime_ns) == (at.size, at.mtime_ns)
    if not is_intact or (status.st_ino, zlib.crc32(overlap), len(data)) != (at.inode, at.overlap_crc, length):
        return (Entry(FAILED, at.path, target=_CHANGED), 0, b""), None
    crc = zlib.crc32((overlap + data[-OVERLAP_BYTES:])[-OVERLAP_BYTES:])
    following = at._replace(offset=at.offset + length, overlap_crc=crc) if at.offset + length < at.size else None
    entry = describe(at.path, status)._replace(size=at.size, mtime_ns=at.mtime_ns)
    return (entry if entry.is_marked(LINKED) else entry._replace(ctime_ns=at.ctime_ns), at.offset, data), following
