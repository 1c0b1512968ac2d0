"""Makes a directory equal to a tree. It touches only what differs, so an interrupted restore can be repeated."""

import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import Protocol

from flurm.trees import blobs, listing
from flurm.trees.listing import BLOB_BYTES, DIRECTORY, FILE, OMITTED, SAME_AS, SKIPPED, SPARSE, Entry, Piece
from flurm.trees.removing import remove_path
from flurm.trees.stored import StoredTree
from flurm.trees.walking import VANISHED, Tree, read_at
from flurm.trees.writing import Writer


class Restorable(Protocol):
    """A whole tree to restore. Methods raise CopyError."""

    def entries(self) -> Iterator[Entry]:
        """Yield the listing."""

    def read_entries(self, entries: Iterable[Entry]) -> Iterator[Piece]:
        """Yield the pieces of entries, which are in order."""


def restore_tree(
    source: StoredTree, root: str, *, progress: Callable[[int], None] = lambda size: None, resumes_files: bool = False
) -> None:
    """Restore into an existing directory, and delete what the generation lacks. Raises CopyError or OSError.

    `resumes_files` continues within a large file. It is for a generation that never changes, in a directory that
    nothing else uses.
    """
    if source.pages:
        restore = Restore(source, root, resumes_files=resumes_files)
        restore.clear()
        restore.write(progress)


def measure_tree(root: str) -> int:
    """Return the size of the files below a directory. Raises OSError."""
    return sum(entry.size for entry in Tree(root).walk())


class Restore:
    """One attempt: first `clear`, then `write`. Methods raise CopyError or OSError.

    The paths in `left_out` stay as they are, and so do the files that the tree has omitted. A file that has its size
    and time counts as right, unless the disk `is_doubted` to have kept all data.
    """

    def __init__(
        self,
        source: Restorable,
        root: str,
        left_out: Collection[str] = (),
        *,
        is_doubted: bool = False,
        resumes_files: bool = False,
    ) -> None:
        """Prepare to restore into an existing directory."""
        self._source, self._tree, self._left_out = source, Tree(root, left_out.__contains__), left_out
        self._is_doubted, self._resumes_files = is_doubted, resumes_files
        self._kept_parents = {str(parent) for path in left_out for parent in PurePosixPath(path).parents}
        self._begun: list[tuple[Entry, int]] = []
        """The files to continue, each with its offset."""
        self.protected: list[Entry] = []
        """The write-protected directories of the tree. A restore leaves them writable."""

    def clear(self, displace: Callable[[str], None] | None = None) -> int:
        """Delete what differs from the tree, or have it displaced. Return how many bytes have to be written."""
        missing_bytes, omitted = 0, None
        for found, wanted in listing.pair_up(self._list_found(), self._list_wanted()):
            omitted = wanted.path if wanted and wanted.kind == OMITTED else omitted
            if found and omitted and listing.is_within(found.path, omitted):
                continue
            if found and found.kind == DIRECTORY and _is_protected(found):
                Path(self._tree.locate(found.path)).chmod(found.mode | stat.S_IRWXU)
            if found and self._may_stay(found, wanted):
                continue
            if found and wanted and self._resumes_files and _is_beginning(found, wanted):
                self._begun.append((wanted, found.size - found.size % BLOB_BYTES))
            elif found and displace:
                displace(found.path)
            elif found:
                remove_path(Path(self._tree.locate(found.path)))
            missing_bytes += wanted.size if wanted and not wanted.is_marked(SPARSE) else 0
        return missing_bytes

    def write(self, progress: Callable[[int], None] = lambda size: None) -> None:
        """Write what is missing, and give the directories their times."""
        with Writer(self._tree.root) as writer:
            for entry, offset in self._begun:
                rest = entry._replace(size=entry.size - offset, blobs=entry.blob_names()[offset // BLOB_BYTES :])
                for _, position, data in self._source.read_entries([rest]):
                    writer.write(entry, offset + position, data)
                    progress(len(data))
            second_names: list[Entry] = []
            for entry, offset, data in self._source.read_entries(self._list_missing(second_names)):
                writer.write(entry, offset, data)
                progress(len(data))
            for entry in second_names:
                if not writer.try_to_link(entry):
                    writer.write_all(self._source.read_entries([entry]))

    def protect(self) -> None:
        """Give the write-protected directories their modes."""
        for entry in reversed(self.protected):
            Path(self._tree.locate(entry.path)).chmod(entry.mode)

    def _list_found(self) -> Iterator[Entry]:
        """Yield what the directory has, without the contents of what has just been taken out."""
        return (
            entry for entry in self._tree.walk() if entry.path and (entry.kind, entry.target) != (SKIPPED, VANISHED)
        )

    def _list_wanted(self) -> Iterator[Entry]:
        return (entry for entry in self._source.entries() if entry.path and entry.path not in self._left_out)

    def _may_stay(self, found: Entry, wanted: Entry | None) -> bool:
        if wanted is None:  # A mount point or a socket is no part of any tree.
            return found.kind == SKIPPED or (found.kind == DIRECTORY and found.path in self._kept_parents)
        if not os.path.lexists(self._tree.locate(found.path)):  # The walk had listed it before its parent was moved.
            return False
        if not wanted.has_content:
            return (found.kind, found.target) == (wanted.kind, wanted.target)
        if (found.kind, found.size, found.mtime_ns, found.mode) != (FILE, wanted.size, wanted.mtime_ns, wanted.mode):
            return False
        # Without a ctime, the file was mapped into memory, where a write need not change its times.
        return self._has_content(wanted) if self._is_doubted or not wanted.ctime_ns else True

    def _has_content(self, wanted: Entry) -> bool:
        """Return whether the file at an entry's path has the checksums that the entry records."""
        with open(self._tree.open(wanted.path), "rb", buffering=0) as file:
            chunks = (read_at(file.fileno(), offset, BLOB_BYTES) for offset in range(0, wanted.size, BLOB_BYTES))
            if wanted.size <= listing.MAX_PACKED_BYTES:
                return not wanted.size or blobs.digest_of_packed(b"".join(chunks)) == wanted.digest
            return [*map(blobs.digest_of, chunks)] == [*wanted.blobs]

    def _list_missing(self, second_names: list[Entry]) -> Iterator[Entry]:
        """Yield all directories and the other entries that have to be written, but collect the later hard links."""
        links = listing.HardLinks()
        for entry in map(links.link_up, self._list_wanted()):
            if entry.kind == DIRECTORY:
                self.protected += [entry] if _is_protected(entry) else []
                yield entry
            elif entry.has_content and SAME_AS in entry.target:
                second_names.append(entry)
            elif entry.kind != OMITTED and not os.path.lexists(self._tree.locate(entry.path)):
                yield entry


def _is_protected(directory: Entry) -> bool:
    return directory.mode & stat.S_IRWXU != stat.S_IRWXU


def _is_beginning(found: Entry, wanted: Entry) -> bool:
    return found.kind == wanted.kind == FILE and BLOB_BYTES <= found.size < wanted.size
