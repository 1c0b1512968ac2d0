"""Pieces as the rows of a bounded message, in which `flurm cp` sends them. The message's data is that of its pieces.

    [kind, path, text, mode, mtime_ns, size, offset, length]

The `text` of a link is its target, and that of an entry which is left out is the reason. A file's has the letters of
`Entry.target`, and its `Entry.inode` and `Entry.ctime_ns` if it has them.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from flurm.trees import listing
from flurm.trees.listing import BLOB_BYTES, MAX_DEPTH, SAME_AS, Entry, Piece
from flurm.trees.source import Selection

PAGE_BYTES, MAX_ROWS = BLOB_BYTES, 1000
_ROW_BYTES = 100
"""About what a row adds to a page, apart from its strings."""
_KINDS = {
    "directory": listing.DIRECTORY,
    "file": listing.FILE,
    "link": listing.LINK,
    "skipped": listing.SKIPPED,
    "failed": listing.FAILED,
}
_WORDS = {kind: word for word, kind in _KINDS.items()} | {listing.LOG: "file"}
_Row = tuple[str, str, str, int, int, int, int, int]


class PageBuilder:
    """The rows and the data of one page."""

    def __init__(self, pieces: Iterable[Piece] = ()) -> None:
        """Begin with these pieces."""
        self.rows: list[list[Any]] = []
        self.room = PAGE_BYTES
        self._data: list[bytes | memoryview] = []
        for piece in pieces:
            self.add(*piece)

    @property
    def data(self) -> bytes:
        """The data of all pieces."""
        return b"".join(self._data)

    def has_room(self, size: int) -> bool:
        """Return whether a piece of this size should be added. An empty page takes any."""
        return not self.rows or (len(self.rows) < MAX_ROWS and size < self.room)

    def add(self, entry: Entry, offset: int, data: bytes | memoryview) -> None:
        """Add a piece."""
        text = entry.target
        if entry.has_content and entry.ctime_ns and SAME_AS not in text:
            text += f" {entry.inode} {entry.ctime_ns}"
        row = [_WORDS[entry.kind], entry.path, text, entry.mode, entry.mtime_ns, entry.size, offset, len(data)]
        self.rows.append(row)
        self._data.append(data)
        self.room -= measure((entry, offset, data))


def measure(piece: Piece) -> int:
    """Return about how much a piece adds to a page."""
    entry, _, data = piece
    return len(data) + _ROW_BYTES + len(ascii(entry.path + entry.target))


def parse(rows: list[list[Any]], data: bytes, selection: Selection) -> Iterator[Piece]:
    """Yield the pieces of a page. Raises ValueError for one that is malformed or was not asked for."""
    if len(rows) > MAX_ROWS:
        raise ValueError("too many entries")
    rest = memoryview(data)
    for word, path, text, mode, mtime_ns, size, offset, length in msgspec.convert(rows, list[_Row]):
        names = path.split("/")
        if word not in _KINDS:
            raise ValueError("unknown entry")
        if not {"", ".", ".."}.isdisjoint(names) or len(names) > MAX_DEPTH + 1 or not selection.matches(names[0]):
            raise ValueError(f"unexpected path {path[:200]!r}")
        if not (0 <= length <= len(rest) and 0 <= offset <= size - length):
            raise ValueError(f"wrong size of {path[:200]!r}")
        entry = Entry(_KINDS[word], path, mode, mtime_ns, size, target=text)
        if entry.has_content and SAME_AS not in text and " " in text:
            letters, inode, ctime_ns = text.split(" ")
            entry = entry._replace(target=letters, inode=int(inode), ctime_ns=int(ctime_ns))
        yield entry, offset, rest[:length]
        rest = rest[length:]
