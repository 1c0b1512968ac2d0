"""Makes a generation from a directory, with the permissions of the calling process.

The tree is compared with the holder's latest listing, page by page. Changed small files are packed at once. Changed
large files are only opened, and are sent after the walk, so that they may be renamed or deleted in the meantime. Their
pages follow them, because a page names its blobs by their content. If a file changes before it has been read, there is
no generation, and the next attempt finds the blobs of this one.
"""

import contextlib
import errno
import fcntl
import os
import re
import time
import zlib
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import batched
from typing import NamedTuple

from flurm.util.file_copy.operations import Fields
from flurm.util.tree_copy import blobs, listing
from flurm.util.tree_copy.calls import BLOB_BYTES, Call, CopyError
from flurm.util.tree_copy.listing import DIRECTORY, FILE, LOG, ORIGINAL, UNREADABLE, VANISHED, Entry, Head

MEAN_PAGE_ENTRIES, MAX_PAGE_BYTES = 1024, 1 << 20
MAX_OPEN_FILES, MAX_NAMES, MAX_UNREADABLE = 500, 2000, 100
MAX_PACKED_BYTES = 1 << 20
"""A larger file has blobs of its own, so that it is not sent again after a rename."""
MAX_NAMED_CHUNKS = 50_000
"""The chunks of a larger file are numbered, because their names would not fit into a page."""
WINDOW_BYTES = 2 * BLOB_BYTES
"""How much is hashed before the holder is asked what it lacks."""
_LOST = -1
"""The `ctime_ns` of a previous entry whose blobs the holder has lost. It makes the file count as changed."""
_BINARY = re.compile(rb"[\x00-\x06\x0e-\x1a]")
_BINARY_LOG = re.compile(r"\.tfevents\.|\.wandb$")
_ENTRY_BYTES = 150


class ChangedError(Exception):
    """A file was being written, so no generation was made."""

    def __init__(self, path: str) -> None:
        """Store the file's path in the tree."""
        super().__init__(f"{path or '.'} changed while it was being copied")
        self.path = path


class Moment(NamedTuple):
    """The state of a tree that a generation stands for. The default suits a tree that nobody writes to."""

    time_ns: int | None = None
    """No entry may have changed since then, except those in `restless`."""
    restless: Mapping[str, bool] = {}
    """The paths that change all the time, each with whether it is held open and only grows.

    Such a file is copied whole if it is closed, as far as it has got if it is a log, and otherwise not at all.
    """
    skips_changes: bool = False
    """Whether a later change leaves that entry at its previous version, instead of preventing the generation."""
    keeps_deleted: bool = False
    is_after_kill: bool = False
    """Whether the restless files may be half written although they are closed."""
    is_open: Callable[[int], bool] | None = None
    """Replaces `is_open_for_writing`."""


class Result(NamedTuple):
    """The copy after a commit, and some of the paths that could not be read, each with the reason."""

    head: Head
    unreadable: dict[str, str]
    skipped: str = ""
    """The first file that has kept its previous version because it was being written."""


def is_open_for_writing(fd: int) -> bool:
    """Return whether Linux says that a process has the file open or mapped for writing. Ignore SIGIO before this."""
    try:
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except (OSError, AttributeError) as error:  # Only the owner of a local file can have a lease.
        return isinstance(error, BlockingIOError)
    fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return False


def open_file(root: str, path: str) -> int:
    """Open a file of a tree for reading, without waiting if it has become a pipe. Raises OSError."""
    return os.open(f"{root}/{path}", os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY)


def send_tree(
    root: str,
    call: Call,
    moment: Moment = Moment(),  # noqa: B008
    *,
    left_out: Container[str] = (),
    originals: Mapping[str, Sequence[int]] | None = None,
    commit: Fields | None = None,
    progress: Callable[[int], None] = lambda size: None,
    attached: Mapping[str, str] | None = None,
) -> Result:
    """Make a generation of an opened copy. Raises ChangedError, CopyError or OSError.

    `originals` has the `Entry.version` of files that need no content while they have that version. `commit` has further
    arguments of that operation. `progress` gets the size of each blob that the holder now has. `attached` is as
    for `listing.walk`.
    """
    started_s, head = time.monotonic(), listing.read_head(call)
    with contextlib.closing(_Sender(root, call, moment, originals or {}, progress, attached or {})) as sender:
        pairs = listing.pair_up(listing.walk(root, left_out, attached or {}), _read_previous(call, head))
        try:
            for page in _paginate(sender.choose(pairs)):
                sender.send_page(page)
            sender.send_large_files()
            request = {"do": "commit", "pages": sender.pages, "age_s": time.monotonic() - started_s}
            return Result(Head(**call(request | (commit or {}), b"")[0]), sender.unreadable, sender.skipped)
        except CopyError as error:
            if error.number == errno.ENOSPC:
                with contextlib.suppress(CopyError):
                    call({"do": "discard"}, b"")
            raise


def _read_previous(call: Call, head: Head) -> Iterator[Entry]:
    """Yield the entries of the current generation, as far as its listing is intact."""
    try:
        for entries in batched(listing.read_entries(call, head.pages), MAX_NAMES, strict=False):
            lost = set(_find_missing(call, list({name for entry in entries for name in entry.blob_names()})))
            for entry in entries:
                yield entry._replace(ctime_ns=_LOST) if lost and not lost.isdisjoint(entry.blob_names()) else entry
    except CopyError as error:
        if error.number != blobs.DAMAGED:
            raise


def mirror(source: Call, head: Head, target: Call) -> Head:
    """Give an opened copy the current generation of another, which has this head. Raises CopyError."""
    for page in head.pages:
        names = [*listing.blobs_of_page(blobs.fetch(source, page).partition(b"\n")[0]), page]
        for name in _find_missing(target, names):
            target({"do": "put", "blob": name}, blobs.fetch(source, name))
    return Head(**target({"do": "commit", "pages": head.pages, "epoch": head.epoch, "labels": head.labels}, b"")[0])


class _Choice(NamedTuple):
    entry: Entry
    previous: Entry | None = None
    needs_content: bool = False


class _Pack:
    """Small files that are to become one blob. Their entries share the list that gets its name."""

    def __init__(self) -> None:
        self.size, self._contents, self._blobs = 0, list[bytes](), list[str]()

    def add(self, entry: Entry, content: bytes) -> Entry:
        offset, self.size = self.size, self.size + len(content)
        self._contents.append(content)
        return entry._replace(blobs=self._blobs, offset=offset, crc=zlib.crc32(content) if _is_text(content) else -1)

    def finish(self) -> tuple[str, bytes]:
        self._blobs.append(name := blobs.name_of_pack(data := b"".join(self._contents)))
        return name, data


class _LargeFile(NamedTuple):
    """An opened file. Its entry shares the list `names`, which is filled as the file is read."""

    entry: Entry
    fd: int
    names: list[str]


class _Sender:
    def __init__(
        self,
        root: str,
        call: Call,
        moment: Moment,
        originals: Mapping[str, Sequence[int]],
        progress: Callable[[int], None],
        attached: Mapping[str, str],
    ) -> None:
        self._attached = attached
        self._root, self._call, self._moment, self._originals, self._progress = root, call, moment, originals, progress
        self._large_files: list[_LargeFile] = []
        self._waiting_pages: dict[int, list[Entry]] = {}
        """The pages whose large files have yet to be read, by their position."""
        self._has_reserved = False
        self.pages: list[str] = []
        self.unreadable: dict[str, str] = {}
        self.skipped = ""

    def close(self) -> None:
        while self._large_files:
            os.close(self._large_files.pop().fd)

    def choose(self, pairs: Iterable[tuple[Entry | None, Entry | None]]) -> Iterator[_Choice]:
        """Decide which version of each path the generation has."""
        directories, kept_prefix = {""}, "\0"
        for entry, previous in pairs:
            if entry is not None:
                choice = self._choose_version(entry, previous)
                kept_prefix = f"{entry.path}/" if entry.kind in (UNREADABLE, VANISHED) else "\0"
            elif previous and (self._moment.keeps_deleted or previous.path.startswith(kept_prefix)):
                choice = _Choice(previous)
            else:
                continue
            if choice and choice.entry.path.rpartition("/")[0] in directories:
                if choice.entry.kind == DIRECTORY:
                    directories.add(choice.entry.path)
                yield choice

    def _choose_version(self, entry: Entry, previous: Entry | None) -> _Choice | None:
        moment = self._moment
        if entry.kind == FILE:
            if entry.path in self._originals and tuple(self._originals[entry.path]) == entry.version:
                return _Choice(entry._replace(kind=ORIGINAL))
            if previous and previous.kind == FILE and previous.version == entry.version:
                return _Choice(previous)
        is_late = entry.kind == VANISHED or (moment.time_ns is not None and entry.ctime_ns > moment.time_ns)
        if entry.path in moment.restless and entry.kind == FILE:
            if sent := self._send_restless(entry.path, previous):
                return _Choice(sent)
        elif entry.kind == UNREADABLE:
            self._note_unreadable(entry.path, entry.target)
        elif is_late and not (moment.skips_changes or entry.path in moment.restless):
            raise ChangedError(entry.path)
        elif not is_late or entry.kind not in (FILE, VANISHED):
            return _Choice(entry, previous, entry.kind == FILE)
        if entry.kind == FILE:
            self.skipped = self.skipped or entry.path
        kept = self._previous_version(entry, previous)
        return kept and _Choice(kept)

    def _previous_version(self, entry: Entry, previous: Entry | None) -> Entry | None:
        if previous and (previous.kind != DIRECTORY or entry.kind != FILE):
            return previous
        return Entry(ORIGINAL, entry.path) if entry.path in self._originals else None

    def _note_unreadable(self, path: str, reason: str) -> None:
        if len(self.unreadable) < MAX_UNREADABLE:
            self.unreadable[path] = reason

    def send_page(self, choices: list[_Choice]) -> None:
        """Send the small files of a page, and the page itself unless it has to wait for large ones."""
        entries: list[Entry] = []
        pack, sparse = _Pack(), self._find_sparse_packs(choices)
        for entry, previous, needs_content in choices:
            if not needs_content:
                content = self._try_to_repack(entry) if entry.blobs and entry.blobs[0] in sparse else None
            else:
                try:
                    if entry.size > MAX_PACKED_BYTES:
                        entries.append(self._open_large_file(entry))
                        continue
                    content = self._read_small_file(entry)
                except PermissionError as error:
                    self._note_unreadable(entry.path, error.strerror or "")
                    entries += filter(None, [self._previous_version(entry, previous)])
                    continue
            if content:
                if pack.size + len(content) > BLOB_BYTES:
                    self._put(*pack.finish())
                    pack = _Pack()
                entry = pack.add(entry, content)
            entries.append(entry)
        if pack.size:
            self._put(*pack.finish())
        if any(entry.size and entry.kind == FILE and not entry.blobs for entry in entries):
            self._waiting_pages[len(self.pages)] = entries
            self.pages.append("")
        else:
            self.pages.append(self._put_page(entries))

    def _put_page(self, entries: list[Entry]) -> str:
        page = listing.encode_page(entries)
        self._put(name := blobs.digest_of(page), page)
        return name

    def _find_sparse_packs(self, choices: list[_Choice]) -> set[str]:
        """Return the packs that are mostly taken up by files that have since been replaced."""
        used = Counter[str]()
        for entry, _, _ in choices:
            if len(entry.blobs) == 1 and "." in entry.blobs[0]:
                used[entry.blobs[0]] += entry.size
        return {name for name, size in used.items() if 4 * size + 65536 < int(name.partition(".")[2])}

    def _try_to_repack(self, entry: Entry) -> bytes | None:
        try:
            return self._read_small_file(entry)
        except ChangedError, PermissionError:  # It stays in its pack.
            return None

    def _open(self, path: str) -> int:
        return (
            open_file(*os.path.split(self._attached[path])) if path in self._attached else open_file(self._root, path)
        )

    def _open_unchanged(self, entry: Entry) -> int:
        try:
            fd = self._open(entry.path)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                raise ChangedError(entry.path) from None
            raise
        if (self._moment.is_open or is_open_for_writing)(fd):
            os.close(fd)
            raise ChangedError(entry.path)
        return fd

    def _read_small_file(self, entry: Entry) -> bytes:
        fd = self._open_unchanged(entry)
        try:
            content, status = _read_at(fd, 0, entry.size), os.fstat(fd)
        finally:
            os.close(fd)
        if (status.st_mtime_ns, len(content), status.st_ino, status.st_ctime_ns) != entry.version:
            raise ChangedError(entry.path)
        return content

    def _open_large_file(self, entry: Entry) -> Entry:
        if len(self._large_files) == MAX_OPEN_FILES:
            self.send_large_files()
        fd = self._open_unchanged(entry)
        names: list[str] = []
        entry = entry._replace(blobs=names)
        self._large_files.append(_LargeFile(entry, fd, names))
        if listing.describe(entry.path, os.fstat(fd)).version != entry.version:
            raise ChangedError(entry.path)
        return entry._replace(crc=_crc_of(fd, entry.size)) if _is_text(os.pread(fd, 4096, 0)) else entry

    def send_large_files(self) -> None:
        """Send the chunks that the holder lacks of the files that have been opened, and the pages that waited."""
        window: dict[str, bytes] = {}
        unsent = sum(file.entry.size for file in self._large_files if not file.entry.target)  # Those take less.
        for file in self._large_files:
            for name, chunk in self._read_chunks(file):
                window[name] = chunk
                if (size := sum(map(len, window.values()))) >= WINDOW_BYTES:
                    self._put_window(window, unsent)
                    unsent -= size
                self._progress(len(chunk))
        self._put_window(window, 0)
        self.close()
        while self._waiting_pages:
            position, entries = self._waiting_pages.popitem()
            self.pages[position] = self._put_page(entries)

    def _read_chunks(self, file: _LargeFile) -> Iterator[tuple[str, bytes]]:
        entry, is_numbered = file.entry, file.entry.size > MAX_NAMED_CHUNKS * BLOB_BYTES
        if is_numbered:
            file.names.append(blobs.digest_of(repr((entry.path, entry.version)).encode()))
        for index, offset in enumerate(range(0, entry.size, BLOB_BYTES)):
            chunk, status = _read_at(file.fd, offset, min(BLOB_BYTES, entry.size - offset)), os.fstat(file.fd)
            if (status.st_mtime_ns, status.st_size) != (entry.mtime_ns, entry.size):  # A rename alters ctime.
                chosen = {"prefix": file.names[0]} if is_numbered else {"blobs": file.names}
                self._call({"do": "discard"} | chosen, b"")
                raise ChangedError(entry.path)
            if not is_numbered:
                file.names.append(blobs.digest_of(chunk))
            yield f"{file.names[0]}.{index}" if is_numbered else file.names[index], chunk

    def _put_window(self, window: dict[str, bytes], unsent: int) -> None:
        """Send the chunks that the holder lacks. Before the first, make sure that it has room for `unsent` bytes."""
        for name in _find_missing(self._call, list(window)):
            if unsent > 0 and not self._has_reserved:
                self._has_reserved = True
                self._call({"do": "reserve", "size": unsent}, b"")
            self._call({"do": "put", "blob": name}, window[name])
        window.clear()

    def _send_restless(self, path: str, previous: Entry | None) -> Entry | None:
        """Send a file that may change at any time, and return its entry unless it may be torn."""
        try:
            fd = self._open(path)
        except OSError:
            return None
        try:
            entry = listing.describe(path, os.fstat(fd))
            may_be_unfinished = self._moment.is_after_kill or is_open_for_writing(fd)
            is_log = self._is_log(fd, entry, previous)
            if not may_be_unfinished:
                return self._send_content(fd, entry._replace(kind=FILE), previous, may_grow=is_log)
            if not is_log:
                return None
            if previous and previous.version == entry.version:
                return previous
            return self._send_content(fd, entry._replace(kind=LOG), previous, may_grow=True)
        finally:
            os.close(fd)

    def _send_content(self, fd: int, entry: Entry, previous: Entry | None, *, may_grow: bool) -> Entry | None:
        """Send the first `entry.size` bytes of a restless file, and return its entry unless they changed meanwhile."""
        stored = set(previous.blobs) if previous and previous.ctime_ns != _LOST else set()
        names, crc, has_grown = [], 0, False
        for offset in range(0, entry.size, BLOB_BYTES):
            length = min(BLOB_BYTES, entry.size - offset)
            chunk = os.pread(fd, length, offset)
            status = os.fstat(fd)
            is_unchanged = (status.st_mtime_ns, status.st_size) == (entry.mtime_ns, entry.size)
            has_grown = may_grow and status.st_size > entry.size
            if len(chunk) < length or not (is_unchanged or has_grown):
                return None
            name = blobs.digest_of(chunk)
            names.append(name)
            crc = zlib.crc32(chunk, crc)
            if name not in stored:
                self._put(name, chunk)
        return entry._replace(kind=LOG if has_grown else entry.kind, blobs=names, crc=crc)

    def _is_log(self, fd: int, entry: Entry, previous: Entry | None) -> bool:
        # A checkpoint under a new name only grows too, so other binary files do not count.
        if not (_is_text(os.pread(fd, 4096, 0)) or _BINARY_LOG.search(entry.path)):
            return False
        if self._moment.restless[entry.path] and (previous is None or previous.kind in (LOG, ORIGINAL)):
            return True
        return previous is not None and 0 < previous.size <= entry.size and _crc_of(fd, previous.size) == previous.crc

    def _put(self, name: str, data: bytes) -> None:
        if _find_missing(self._call, [name]):
            self._call({"do": "put", "blob": name}, data)
        self._progress(len(data))


def _paginate(choices: Iterable[_Choice]) -> Iterator[list[_Choice]]:
    """Cut a listing at paths that do not depend on their position, so that a new file changes only one page."""
    page, size = [], 0
    for choice in choices:
        entry = choice.entry
        page.append(choice)
        size += _ENTRY_BYTES + 6 * len(entry.path + entry.target) + 60 * min(entry.size // BLOB_BYTES, MAX_NAMED_CHUNKS)
        if size > MAX_PAGE_BYTES or zlib.crc32(os.fsencode(entry.path)) % MEAN_PAGE_ENTRIES == 1:
            yield page
            page, size = [], 0
    if page:
        yield page


def _find_missing(call: Call, names: Sequence[str]) -> list[str]:
    batches = (names[start : start + MAX_NAMES] for start in range(0, len(names), MAX_NAMES))
    return [name for batch in batches for name in call({"do": "missing", "blobs": batch}, b"")[0]["blobs"]]


def _read_at(fd: int, offset: int, size: int) -> bytes:
    """Read `size` bytes unless the file ends. A network file system may return less at a time."""
    data = os.pread(fd, size, offset)
    while len(data) < size and (more := os.pread(fd, size - len(data), offset + len(data))):
        data += more
    return data


def _is_text(content: bytes) -> bool:
    return content.find(b"\n", 0, 4096) >= 0 and not _BINARY.search(content, 0, 512)


def _crc_of(fd: int, size: int) -> int:
    crc = 0
    for offset in range(0, size, BLOB_BYTES):
        crc = zlib.crc32(os.pread(fd, min(BLOB_BYTES, size - offset), offset), crc)
    return crc
