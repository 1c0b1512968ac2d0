"""The entries of a tree, and the pages in which a generation stores them in sorted order."""

import json
import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

BLOB_BYTES = 4 << 20
MAX_PACKED_BYTES = 1 << 20
"""A larger file has blobs of its own, which every equal file of its owner shares."""
MAX_ENTRIES, MAX_DEPTH = 10_000_000, 100
MEAN_PAGE_ENTRIES, MAX_PAGE_BYTES = 1024, 1 << 20
MAX_NAMED_CHUNKS = 50_000
"""The chunks of a larger file are numbered, because their names would not fit into a page."""

DIRECTORY, FILE, LINK = "d", "f", "l"
LOG = "g"
"""The beginning of a file that was still growing."""
OMITTED = "o"
"""Something whose content the tree lacks, and which a restore leaves as it is. `target` says why.

In a copy of release 0.4.0, it is a file as the job received it, and has no reason.
"""
FAILED, SKIPPED = "u", "v"
"""An entry that cannot be read, and one that has no place in a tree. They are never stored. `target` says why."""
HELD = "w"
"""A file that comes without its content, because the receiver has it. It is never stored."""
LINKED, SPARSE, ORIGINAL = "h", "s", "o"
"""The letters in the `target` of a file that has other hard links, has holes, or is as its job received it."""
SAME_AS = "="
"""In the `target` of a file, what follows this is an earlier path with the same inode (`HardLinks`)."""


class Entry(NamedTuple):
    """A directory, file or symbolic link. The path is relative, and "" for the top."""

    kind: str = ""
    path: str = ""
    mode: int = 0
    mtime_ns: int = 0
    size: int = 0
    inode: int = 0
    ctime_ns: int = 0
    target: str = ""
    blobs: Sequence[str] = ()
    """A pack, the chunks, or the common prefix of the names of numbered chunks (`flurm.trees.blobs`)."""
    offset: int = 0
    """The position in a pack."""
    digest: int = -1
    """Some bits of the hash of a file in a pack, by which it is recognized after a rename.

    For a large log, it is a checksum of both its ends, which shows whether the log has only grown.
    """

    @property
    def version(self) -> tuple[int, int, int, int]:
        """The numbers of which at least one changes with the content."""
        return self.mtime_ns, self.size, self.inode, self.ctime_ns

    @property
    def has_content(self) -> bool:
        """Whether this is a regular file whose content the tree has."""
        return self.kind in (FILE, LOG)

    @property
    def numbered_chunks(self) -> int:
        """The number of chunks whose names have the common prefix in `blobs`, or 0."""
        return -(-self.size // BLOB_BYTES) if self.size > BLOB_BYTES and len(self.blobs) == 1 else 0

    def blob_names(self) -> Sequence[str]:
        """Return the blobs that have the content, in order."""
        return _chunk_names(self.blobs[0], self.numbered_chunks) if self.numbered_chunks else self.blobs

    def is_marked(self, letter: str) -> bool:
        """Return whether this is a regular file with `LINKED`, `SPARSE` or `ORIGINAL`."""
        return self.has_content and letter in self.target.partition(SAME_AS)[0]


Piece = tuple[Entry, int, bytes | memoryview]
"""An entry, an offset in its file, and the data there. Every entry has at least one, and a file's are consecutive."""


class Verdict(msgspec.Struct, frozen=True, omit_defaults=True):
    """The unfinished save, if any, in a directory whose run has ended (`flurm.trees.instants.verdict`)."""

    cut: list[str] = []
    """The files and checkpoint directories of the save that the end has interrupted."""
    since_ns: int = 0
    """The oldest modification time of those files. An earlier version of one is whole."""
    is_new: bool = False
    """Whether that save has overwritten nothing."""
    has_predecessor: bool = False
    """Whether the directory also has the save before it, so that it is whole without the cut one."""


class Previous(msgspec.Struct, frozen=True):
    """A generation that has been replaced."""

    pages: list[str]
    made_s: float


class Head(msgspec.Struct, frozen=True):
    """A holder's record of a copy."""

    owner: str = ""
    labels: dict[str, Any] = {}
    """The sender's notes on the copy."""
    epoch: int = 0
    """A sender with a lower number can no longer commit."""
    generation: int = 0
    """The number of the current generation, or 0 before the first."""
    made_s: float = 0
    pages: list[str] = []
    remains: list[str] | None = None
    """A later generation, in which files may be half written because their writer was interrupted."""
    updated_s: float = 0
    """The time of `remains`, or else `made_s`."""
    size: int = 0

    @property
    def latest_pages(self) -> list[str]:
        """The pages of `remains`, or else of the current generation."""
        return self.pages if self.remains is None else self.remains

    @property
    def previous(self) -> Previous | None:
        """An earlier generation. It is a label, because the fields of a stored head are frozen."""
        return msgspec.convert(self.labels.get("previous"), Previous | None)

    @property
    def verdict(self) -> Verdict | None:
        """The verdict on `latest_pages`, or None if their run had not ended. Release 0.5.0 recorded none."""
        return msgspec.convert(self.labels.get("verdict"), Verdict | None)

    @property
    def all_pages(self) -> list[str]:
        """The pages of all generations."""
        return [*self.pages, *(self.remains or ()), *(self.previous.pages if self.previous else ())]


def _chunk_names(prefix: str, count: int) -> list[str]:
    return [f"{prefix}.{index}" for index in range(count)]


def sort_key(path: str) -> str:
    """Return the key by which a directory comes directly before its contents."""
    return path.replace("/", "\0")


def is_within(path: str, outer: str) -> bool:
    """Return whether a path is another, or lies below it."""
    return not outer or path == outer or path.startswith(f"{outer}/")


def is_inner_link(path: str, target: str) -> bool:
    """Return whether a link stays inside the first directory of its path, whatever other links this has accepted."""
    names = [name for name in target.split("/") if name not in ("", ".")]
    levels = names.count("..")
    return not target.startswith("/") and levels < path.count("/") and set(names[:levels]) <= {".."}


class HardLinks:
    """The first path of each inode that has several in a tree."""

    def __init__(self) -> None:
        """Know none yet."""
        self._first_paths: dict[object, str] = {}

    def link_up(self, entry: Entry) -> Entry:
        """Return an entry, with `SAME_AS` if an earlier one has its inode."""
        if entry.is_marked(LINKED) and (first := self._first_paths.setdefault(entry.version, entry.path)) != entry.path:
            return entry._replace(target=entry.target + SAME_AS + first)
        return entry


def paginate[T](items: Iterable[tuple[Entry, T]]) -> Iterator[list[tuple[Entry, T]]]:
    """Cut a listing at paths that do not depend on their position, so that a new file changes only one page."""
    page, size = [], 0
    for item in items:
        page.append(item)
        entry = item[0]
        size += 150 + 6 * len(entry.path + entry.target) + 60 * min(entry.size // BLOB_BYTES, MAX_NAMED_CHUNKS)
        if size > MAX_PAGE_BYTES or zlib.crc32(entry.path.encode(errors="surrogateescape")) % MEAN_PAGE_ENTRIES == 1:
            yield page
            page, size = [], 0
    if page:
        yield page


def encode_page(entries: Sequence[Entry]) -> bytes:
    """Return a page. Its first line tells the holder which blobs it needs."""
    needed = {name: entry.numbered_chunks for entry in entries for name in entry.blobs}
    return "\n".join(json.dumps(part, separators=(",", ":")) for part in (needed, entries)).encode()


def blobs_of_page(page: bytes) -> Iterator[str]:
    """Yield the names of the blobs that a page needs. Raises ValueError or TypeError."""
    for name, count in dict(json.loads(page.partition(b"\n")[0])).items():
        if count > MAX_ENTRIES:
            raise ValueError("a file has too many chunks")
        yield from _chunk_names(name, count) if count else (name,)


def decode_page(page: bytes) -> list[Entry]:
    """Return the entries of a page, whose types are checked. Raises ValueError."""
    return msgspec.convert(json.loads(page.partition(b"\n")[2]), list[Entry])


def check_order(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield entries, each of which must be inside a directory that came before. Raises ValueError."""
    parents, last_key = [""], None
    for entry in entries:
        parent, _, name = entry.path.rpartition("/")
        if entry.path:
            del parents[parents.index(parent) + 1 :]
            if name in ("", ".", "..") or "\0" in name or entry.path[0] == "/":
                raise ValueError(f"unexpected path {entry.path[:200]!r}")
            if entry.kind == DIRECTORY:
                parents.append(entry.path)
        key = sort_key(entry.path)
        if last_key is not None and key <= last_key:
            raise ValueError("its paths are out of order")
        last_key = key
        yield entry


def pair_up(left: Iterable[Entry], right: Iterable[Entry]) -> Iterator[tuple[Entry | None, Entry | None]]:
    """Yield the entries of two listings by path, with None where one of them lacks it."""
    others = iter(right)
    other = next(others, None)
    for entry in left:
        while other is not None and other.path != entry.path and sort_key(other.path) < sort_key(entry.path):
            yield None, other
            other = next(others, None)
        if other is not None and other.path == entry.path:
            yield entry, other
            other = next(others, None)
        else:
            yield entry, None
    while other is not None:
        yield None, other
        other = next(others, None)
