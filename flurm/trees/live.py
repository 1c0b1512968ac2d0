"""A directory that is in use, as one end of `flurm cp`. `perform` runs where it is, and `LiveTree` reads through that.

That end keeps no state, and each request can be repeated, so a copy continues after a lost connection.
"""

import contextlib
import errno
import os
import time
import zlib
from collections.abc import Callable, Container, Iterator
from concurrent.futures import Future
from itertools import chain, islice, takewhile
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.trees import messages as m
from flurm.trees import rows
from flurm.trees.calls import MAX_IN_FLIGHT, Call, CopyError
from flurm.trees.destination import CONTENTS, Destination
from flurm.trees.listing import FAILED, FILE, HELD, LINKED, SKIPPED, Entry, Piece, sort_key
from flurm.trees.source import IsHeld, Selection, holds_nothing
from flurm.trees.walking import TEMP_PREFIX, Tree, describe, is_venv_link, read_at, settled_ns
from flurm.util.disk_space import FILE_OVERHEAD_BYTES
from flurm.util.threads import create_thread_pool
from protocol.job_directory import SUBMISSION_NAME

MEASURE_TIME_S, OVERLAP_BYTES = 10.0, 4096
MAX_SAVE_WAIT_S, SAVE_WAIT_S, SAVE_POLL_S = 600.0, 2.0, 0.02
"""How long a reader waits for a file that is being saved, how long in one request, and how often it looks."""
UNKNOWN_CRC = -1
"""The `overlap_crc` of a request that is sent before the previous page has come. The reader then compares them."""
_AFTER_ALL_NAMES = "\U0010ffff"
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

    @classmethod
    def of(cls, request: m.Read) -> Cursor:
        """Return the cursor of a request. Raises TypeError."""
        return cls(*request.cursor)  # type: ignore[arg-type]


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

    def list_entries(self, selection: Selection, depth: int) -> Iterator[Entry]:
        """Yield the selected entries, and those up to `depth` levels inside them. What is deeper is skipped."""
        after = ""
        while True:
            request = self.request_page(selection, f"{TEMP_PREFIX}listing", "", [after] if after else [])
            page = self.call(replace(request, lists=True))
            entries = [entry for entry, _, _ in rows.parse(page.entries, page.data, selection)]
            yield from (entry for entry in entries if entry.path.count("/") <= depth)
            if not entries or page.cursor is None:
                return
            names = entries[-1].path.split("/")
            following = "/".join([*names[: depth + 1], _AFTER_ALL_NAMES]) if len(names) > depth else entries[-1].path
            if sort_key(following) <= sort_key(after):
                raise ValueError("the node sent the same page twice")
            after = following

    def read(
        self, selection: Selection, marker: str = TEMP_PREFIX, name: str = "", is_held: IsHeld = holds_nothing
    ) -> Iterator[Piece]:
        """Yield the selected entries and what is in them. After a page with a held file, the rest is listed first."""
        with contextlib.closing(_PageReader(self, selection)) as reader:
            request: m.Read | None = self.request_page(selection, marker, name, [])
            while (current := request) is not None:
                page, pieces = reader.fetch(current)
                held = {entry.path for entry, offset, _ in pieces if not offset and is_held(entry)}
                request = None
                if page.cursor is not None:
                    cursor = page.cursor[:1] if page.cursor[0] in held else page.cursor
                    reader.expect(request := replace(current, cursor=cursor, lists=current.lists or bool(held)))
                wanted = []
                for entry, offset, data in pieces:
                    if entry.path in held:
                        yield Entry(HELD, entry.path), 0, b""
                    elif page.is_listing and entry.kind == FILE:
                        wanted.append(entry.path)
                    else:
                        yield entry, offset, data
                if wanted:
                    yield from reader.read_all(replace(current, lists=False, only=wanted))

    def request_page(self, selection: Selection, marker: str, name: str, cursor: list[str | int]) -> m.Read:
        """Return the request for the page after a cursor."""
        name = CONTENTS if selection.is_contents else name
        return m.Read(selection.directory, selection.pattern, cursor, marker, name, self.is_submission)


class _PageReader:
    """The pages of one selection. The next page, and several of a large file, are on their way while one is used."""

    def __init__(self, tree: LiveTree, selection: Selection) -> None:
        self._tree, self._selection, self._deadlines_s = tree, selection, dict[str, float]()
        self._pool = create_thread_pool("reads a directory", MAX_IN_FLIGHT)
        self._expected: dict[object, tuple[m.Read, Future[m.Page]]] = {}
        self._guesses = True

    def close(self) -> None:
        self._pool.shutdown(wait=False, cancel_futures=True)

    def read_all(self, request: m.Read) -> Iterator[Piece]:
        while True:
            page, pieces = self.fetch(request)
            if page.cursor is not None:
                self.expect(request := replace(request, cursor=page.cursor))
            yield from pieces
            if page.cursor is None:
                return

    def expect(self, request: m.Read) -> None:
        at = Cursor.of(request)
        offsets = range(at.offset, at.size, rows.PAGE_BYTES)[1:MAX_IN_FLIGHT] if self._guesses else ()
        later = (replace(request, cursor=[*at._replace(offset=each, overlap_crc=UNKNOWN_CRC)]) for each in offsets)
        for each in (request, *later):
            if _key_of(each) not in self._expected:
                self._expected[_key_of(each)] = each, self._pool.submit(self._tree.call, each)

    def fetch(self, request: m.Read) -> tuple[m.Page, list[Piece]]:
        page = self._take_expected(request) or self._tree.call(request)
        while path := page.waiting_for:
            if path not in self._deadlines_s:
                self._tree.on_wait(path)
            if time.monotonic() < self._deadlines_s.setdefault(path, time.monotonic() + MAX_SAVE_WAIT_S):
                page = self._tree.call(request)
            else:
                page = m.Page(rows.PageBuilder([(Entry(FAILED, path, target=_UNFINISHED), 0, b"")]).rows, [path])
        if page.cursor in ([], request.cursor):
            raise CopyError(errno.EBADMSG, "the node sent the same page twice")
        try:
            return page, list(rows.parse(page.entries, page.data, self._selection))
        except ValueError as error:
            raise CopyError(errno.EBADMSG, f"the node sent invalid data: {error}") from None

    def _take_expected(self, request: m.Read) -> m.Page | None:
        if (expected := self._expected.pop(_key_of(request), None)) is None:
            return None
        sent, page = expected[0], expected[1].result()
        if sent == request or page.overlap_crc == Cursor.of(request).overlap_crc:
            return page
        self._guesses, self._expected = False, {}  # The file is changing.
        return None


def _key_of(request: m.Read) -> object:
    return request.only is None, *request.cursor[:2]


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
        case m.Read() if Cursor.of(request).overlap_crc == UNKNOWN_CRC:
            return _read_guessed_page(directory, selection, served, request)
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


def _read_guessed_page(directory: Path, selection: Selection, served: Directory, request: m.Read) -> m.Page:
    at, tree = Cursor.of(request), open_sources(directory, selection)[0]
    with contextlib.suppress(OSError), open(tree.open(at.path), "rb", buffering=0) as file:  # The page reports it.
        at = at._replace(overlap_crc=zlib.crc32(_read_overlap(file.fileno(), at.offset)))
    page = _read_page(directory, selection, served, replace(request, cursor=[*at]))
    return replace(page, overlap_crc=at.overlap_crc)


def _read_overlap(fd: int, offset: int) -> bytes:
    return read_at(fd, max(0, offset - OVERLAP_BYTES), min(offset, OVERLAP_BYTES)) if offset else b""


def _read_page(directory: Path, selection: Selection, served: Directory, request: m.Read) -> m.Page:
    # Replacing a file with its own copy would cut off a job that is writing to it.
    if request.name in ("", selection.pattern) and (directory / request.marker).exists():
        raise CopyError(errno.EINVAL, "the source and the destination are the same file")
    cursor, page = Cursor.of(request), rows.PageBuilder()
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
        is_settled = time.time_ns() > settled_ns(status.st_ctime_ns) and not served.may_have_writer(fd)
        at = Cursor(at.path, 0, status.st_size, status.st_ino, status.st_mtime_ns, 0, status.st_ctime_ns * is_settled)
    overlap = _read_overlap(fd, at.offset)
    data = read_at(fd, at.offset, length := min(max_bytes, at.size - at.offset))
    status = os.fstat(fd)
    is_intact = status.st_size > at.size or (status.st_size, status.st_mtime_ns) == (at.size, at.mtime_ns)
    if not is_intact or (status.st_ino, zlib.crc32(overlap), len(data)) != (at.inode, at.overlap_crc, length):
        return (Entry(FAILED, at.path, target=_CHANGED), 0, b""), None
    crc = zlib.crc32((overlap + data[-OVERLAP_BYTES:])[-OVERLAP_BYTES:])
    following = at._replace(offset=at.offset + length, overlap_crc=crc) if at.offset + length < at.size else None
    entry = describe(at.path, status)._replace(size=at.size, mtime_ns=at.mtime_ns)
    return (entry if entry.is_marked(LINKED) else entry._replace(ctime_ns=at.ctime_ns), at.offset, data), following
