"""The entries of a tree in sorted order, from the disk or from the pages of a generation."""

import errno
import json
import os
import stat
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from flurm.util.tree_copy import blobs
from flurm.util.tree_copy.calls import BLOB_BYTES, Call, CopyError

MAX_ENTRIES, MAX_DEPTH = 10_000_000, 100
DIRECTORY, FILE, LINK = "d", "f", "l"
LOG = "g"
"""The beginning of a file that was still growing."""
ORIGINAL = "o"
"""A file without content in the copy, because a restore takes it from another source."""
UNREADABLE, VANISHED = "u", "v"
"""Only `walk` yields these. `target` has the reason why an entry is unreadable."""
LINKED, SPARSE = "h", "s"
"""The letters in the `target` of a file that has other hard links, or holes. Release 0.4.0 ignores them."""
_NOTHING: Mapping[str, str] = MappingProxyType({})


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
    """A pack, the chunks, or the common prefix of the names of numbered chunks (`flurm.util.tree_copy.blobs`)."""
    offset: int = 0
    """The position in a pack."""
    crc: int = -1
    """The CRC-32 of a text file, by which a later version is known to have only grown."""

    @property
    def version(self) -> tuple[int, int, int, int]:
        """The numbers of which at least one changes with the content."""
        return self.mtime_ns, self.size, self.inode, self.ctime_ns

    @property
    def numbered_chunks(self) -> int:
        """The number of chunks whose names have the common prefix in `blobs`, or 0."""
        return -(-self.size // BLOB_BYTES) if self.size > BLOB_BYTES and len(self.blobs) == 1 else 0

    def blob_names(self) -> Sequence[str]:
        """Return the blobs that have the content, in order."""
        return chunk_names(self.blobs[0], self.numbered_chunks) if self.numbered_chunks else self.blobs


class Head(NamedTuple):
    """A holder's record of a copy."""

    owner: str = ""
    labels: dict[str, Any] = {}
    """The sender's notes on the copy."""
    epoch: int = 0
    """A sender with a lower number can no longer commit."""
    generation: int = 0
    """The number of the current generation, or 0 before the first."""
    made_s: float = 0
    pages: Sequence[str] = ()
    remains: Sequence[str] | None = None
    """A later generation, in which files may be half written because their writer was interrupted."""
    updated_s: float = 0
    """The time of `remains`, or else `made_s`."""
    size: int = 0

    @property
    def latest_pages(self) -> Sequence[str]:
        """The pages of `remains`, or else of the current generation."""
        return self.pages if self.remains is None else self.remains

    @property
    def all_pages(self) -> Sequence[str]:
        """The pages of both."""
        return [*self.pages, *(self.remains or ())]


def chunk_names(prefix: str, count: int) -> list[str]:
    """Return the names of a large file's chunks."""
    return [f"{prefix}.{index}" for index in range(count)]


def sort_key(entry: Entry) -> str:
    """Return the key by which a directory comes directly before its contents."""
    return entry.path.replace("/", "\0")


def describe(path: str, status: os.stat_result, kind: str = FILE, target: str = "") -> Entry:
    """Return the entry for the status of a file."""
    size = status.st_size if kind == FILE else 0
    if kind == FILE:
        target = (LINKED if status.st_nlink > 1 else "") + (SPARSE if status.st_blocks * 512 < size - 4096 else "")
    return Entry(
        kind, path, status.st_mode & 0o777, status.st_mtime_ns, size, status.st_ino, status.st_ctime_ns, target
    )


def walk(root: str, left_out: Container[str] = (), attached: Mapping[str, str] = _NOTHING) -> Iterator[Entry]:
    """Yield a directory and what is in it, except special files and other file systems. Raises OSError.

    `attached` has the locations of entries elsewhere, by the paths under which they count as part of the directory.
    """
    names, top = sorted({*os.listdir(root), *(name for name in attached if "/" not in name)}), os.stat(root)  # noqa: PTH116, PTH208
    yield describe("", top, DIRECTORY)
    for count, entry in enumerate(_walk(root, "", names, top.st_dev, left_out, attached)):
        if count == MAX_ENTRIES:
            raise OSError(errno.EFBIG, f"it has more than {MAX_ENTRIES:,} files", root)
        yield entry


def _walk(
    root: str, prefix: str, names: list[str], device: int, left_out: Container[str], attached: Mapping[str, str]
) -> Iterator[Entry]:
    for name in names:
        if (path := prefix + name) in left_out:
            continue
        location, children = attached.get(path) or f"{root}/{path}", None
        try:
            status = os.lstat(location)
            if stat.S_ISREG(status.st_mode):
                entry = describe(path, status)
            elif stat.S_ISLNK(status.st_mode):
                entry = describe(path, status, LINK, os.readlink(location))  # noqa: PTH115
            elif not stat.S_ISDIR(status.st_mode) or (status.st_dev != device and path not in attached):
                continue
            elif path.count("/") == MAX_DEPTH:
                entry = Entry(UNREADABLE, path, target="it is nested too deeply")
            else:
                children = sorted(os.listdir(location))  # noqa: PTH208
                entry = describe(path, os.lstat(location), DIRECTORY)  # Its times cover the listing.
        except FileNotFoundError, NotADirectoryError:
            entry = Entry(VANISHED, path)
        except OSError as error:
            entry = Entry(UNREADABLE, path, target=error.strerror or "")
        yield entry
        if children:
            yield from _walk(root, path + "/", children, status.st_dev, left_out, attached)


def encode_page(entries: Sequence[Entry]) -> bytes:
    """Return a page. Its first line tells the holder which blobs it needs."""
    needed = {name: entry.numbered_chunks for entry in entries for name in entry.blobs}
    return "\n".join(json.dumps(part, separators=(",", ":")) for part in (needed, entries)).encode()


def blobs_of_page(first_line: bytes) -> Iterator[str]:
    """Yield the names of the blobs that a page needs. Raises ValueError or TypeError."""
    for name, count in dict(json.loads(first_line)).items():
        if count > MAX_ENTRIES:
            raise ValueError("a file has too many chunks")
        yield from chunk_names(name, count) if count else (name,)


def read_head(call: Call) -> Head:
    """Ask a holder about a copy. Raises CopyError, with ENOENT if it has none."""
    fields = call({"do": "head"}, b"")[0]
    return Head(**{name: fields[name] for name in Head._fields if name in fields})


def read_entries(call: Call, pages: Iterable[str]) -> Iterator[Entry]:
    """Yield the entries of a generation, each of them inside a directory that came before. Raises CopyError."""
    parents, last_key = [""], None
    for page in pages:
        try:
            content = blobs.fetch(call, page)
        except CopyError as error:
            raise name_damage(error, "the list of files") from None
        try:
            entries = [Entry(*row) for row in json.loads(content.partition(b"\n")[2])]
            for entry in entries:
                parent, _, name = entry.path.rpartition("/")
                if entry.path:
                    del parents[parents.index(parent) + 1 :]
                    if name in ("", ".", "..") or "\0" in name or entry.path[0] == "/":
                        raise ValueError(f"unexpected path {entry.path[:200]!r}")
                    if entry.kind == DIRECTORY:
                        parents.append(entry.path)
                if last_key is not None and sort_key(entry) <= last_key:
                    raise ValueError("its paths are out of order")
                last_key = sort_key(entry)
        except (ValueError, TypeError, AttributeError, RecursionError) as error:
            raise CopyError(errno.EBADMSG, f"the listing of the copy is invalid: {error}") from None
        yield from entries


def name_damage(error: CopyError, what: str) -> CopyError:
    """Return an error that says what is damaged, if that is its cause."""
    return CopyError(error.number, f"{what} is damaged: {error}") if error.number == blobs.DAMAGED else error


def pair_up(left: Iterable[Entry], right: Iterable[Entry]) -> Iterator[tuple[Entry | None, Entry | None]]:
    """Yield the entries of two listings by path, with None where one of them lacks it."""
    others = iter(right)
    other = next(others, None)
    for entry in left:
        while other is not None and other.path != entry.path and sort_key(other) < sort_key(entry):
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
