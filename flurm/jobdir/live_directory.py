"""The directory of an ended run on another node as a tree to restore, for when no copy has its last files."""

import errno
from collections.abc import Iterable, Iterator

from flurm.client.cp.job_source import JobSource
from flurm.client.errors import CommandError
from flurm.trees.calls import CopyError
from flurm.trees.listing import FAILED, HELD, MAX_DEPTH, OMITTED, SKIPPED, Entry, Piece, is_within
from flurm.trees.source import Selection


class LiveDirectory:
    """A `Restorable`. Links stay as they are, because the directory has the same path on every node."""

    def __init__(self, source: JobSource) -> None:
        """Prepare to read a directory without what is dropped from it."""
        self._files, self._dropped, self._selection = source.files, source.dropped, Selection.of_file(source.root)

    def entries(self) -> Iterator[Entry]:
        """Yield the listing. What its owner cannot read counts as omitted."""
        for entry in map(_strip_root, _as_transient(self._files.list_entries(self._selection, MAX_DEPTH))):
            if entry.kind != SKIPPED and not any(is_within(entry.path, path) for path in self._dropped):
                yield entry._replace(kind=OMITTED) if entry.kind == FAILED else entry

    def read_entries(self, entries: Iterable[Entry]) -> Iterator[Piece]:
        """Yield the pieces of entries."""
        wanted = {entry.path for entry in entries}
        pieces = self._files.read(self._selection, is_held=lambda entry: _strip_root(entry).path not in wanted)
        for entry, offset, data in _as_transient(pieces):
            if entry.kind == FAILED:
                raise CopyError(errno.EIO, f"{entry.path}: {entry.target}")
            if entry.kind != HELD:
                yield _strip_root(entry), offset, data


def _strip_root(entry: Entry) -> Entry:
    return entry._replace(path=entry.path.partition("/")[2])


def _as_transient[T](items: Iterable[T]) -> Iterator[T]:
    """Yield items. If their node goes down meanwhile, raise the error after which the restore looks elsewhere."""
    try:
        yield from items
    except CommandError as error:
        raise CopyError(errno.EHOSTUNREACH, str(error)) from None
