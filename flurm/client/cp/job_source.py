"""A job's files as every reader gets them: without a cut save, and with links that work in another place."""

import posixpath
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from flurm.trees.listing import LINK, Entry, Piece, is_within
from flurm.trees.messages import Found
from flurm.trees.source import IsHeld, Selection, Source, holds_nothing
from flurm.trees.stored import StoredTree
from flurm.trees.walking import TEMP_PREFIX


@dataclass(frozen=True)
class JobSource:
    """The `Source` for a job's directory, whose path on its node is `root`. Other paths are relative to that."""

    files: Source
    root: str
    dropped: Collection[str] = ()
    """The files and directories that count as absent."""
    replaced: Mapping[str, tuple[StoredTree, Entry]] = field(default_factory=dict)
    """The earlier versions that take the place of files."""

    def find(self, selection: Selection) -> Found:
        """Say whether the directory has anything that is selected."""
        return Found() if self._is_dropped(self._locate(selection, selection.pattern)) else self.files.find(selection)

    def measure(self, selection: Selection) -> int:
        """Return about how much space a copy of the selection takes."""
        return self.files.measure(selection)

    def list_entries(self, selection: Selection, depth: int) -> Iterator[Entry]:
        """Yield the selected entries, and those up to `depth` levels inside them."""
        for entry in self.files.list_entries(selection, depth):
            if (path := self._locate(selection, entry.path)) in self.replaced:
                yield self.replaced[path][1]._replace(path=entry.path)
            elif not self._is_dropped(path):
                yield entry

    def read(
        self, selection: Selection, marker: str = TEMP_PREFIX, name: str = "", is_held: IsHeld = holds_nothing
    ) -> Iterator[Piece]:
        """Yield the selected entries and what is in them."""
        if not (self.dropped or self.replaced):
            for entry, offset, data in self.files.read(selection, marker, name, is_held):
                yield self._make_relative(selection, entry), offset, data
            return

        def is_unwanted(entry: Entry) -> bool:
            path = self._locate(selection, entry.path)
            return path in self.replaced or self._is_dropped(path) or is_held(entry)

        for entry, offset, data in self.files.read(selection, marker, name, is_unwanted):
            if (path := self._locate(selection, entry.path)) in self.replaced:
                stored, earlier = self.replaced[path]
                yield from stored.read_entries([] if offset else [earlier._replace(path=entry.path)])
            elif not self._is_dropped(path):
                yield self._make_relative(selection, entry), offset, data

    def _locate(self, selection: Selection, path: str) -> str:
        return locate_in(self.root, selection, path)

    def _is_dropped(self, path: str) -> bool:
        return any(is_within(path, dropped) for dropped in self.dropped)

    def _make_relative(self, selection: Selection, entry: Entry) -> Entry:
        """Return an entry, with a relative target if it is an absolute link into the directory."""
        if entry.kind != LINK or not entry.target.startswith("/"):
            return entry
        # The directory's name is unique, whichever links in the user's home the job has resolved.
        _, is_inside, inner = f"{posixpath.normpath(entry.target)}/".partition(f"/{posixpath.basename(self.root)}/")
        if not (is_inside and posixpath.basename(self.root).startswith("job-")):
            return entry
        parent = posixpath.dirname(f"/{self._locate(selection, entry.path)}")
        return entry._replace(target=posixpath.relpath(f"/{inner}", parent))


def locate_in(root: str, selection: Selection, path: str) -> str:
    """Return where a path of a selection is in the directory `root`, or "" for that itself."""
    absolute = posixpath.normpath(posixpath.join(root, selection.directory, path))
    return f"{absolute}/".removeprefix(f"{root.rstrip('/')}/").rstrip("/")
