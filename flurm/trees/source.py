"""The common interface of a live directory and a stored tree as the source of a transfer."""

import fnmatch
import posixpath
import re
from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from flurm.trees.listing import Entry, Piece
from flurm.trees.messages import Found
from flurm.trees.walking import TEMP_PREFIX

IsHeld = Callable[[Entry], bool]
"""Says whether the receiver already has a file."""


def holds_nothing(_: Entry) -> bool:
    """Return False, as the `IsHeld` of an empty receiver."""
    return False


class Selection(NamedTuple):
    """A name or shell pattern in a directory, and whether only its contents are wanted, as in `results/.`."""

    directory: str
    pattern: str
    is_contents: bool = False

    @classmethod
    def of_file(cls, path: str) -> Selection:
        """Return the selection of one path."""
        directory, name = posixpath.split(path)
        return cls(directory, name)

    @property
    def has_wildcard(self) -> bool:
        """Whether the pattern could stand for other names."""
        return bool(re.search(r"[*?\[]", self.pattern))

    def matches(self, name: str) -> bool:
        """Return whether a name is the pattern or matches it, as in a shell."""
        is_visible = not name.startswith(".") or self.pattern.startswith(".")
        return name == self.pattern or (is_visible and fnmatch.fnmatchcase(name, self.pattern))


class Source(Protocol):
    """A tree to read. Paths in results are relative to the selection's directory. Methods raise CopyError."""

    def find(self, selection: Selection) -> Found:
        """Say whether the tree has anything that is selected."""

    def measure(self, selection: Selection) -> int:
        """Return about how much space a copy of the selection takes."""

    def list_entries(self, selection: Selection, depth: int) -> Iterator[Entry]:
        """Yield the selected entries, and those up to `depth` levels inside them."""

    def read(
        self, selection: Selection, marker: str = TEMP_PREFIX, name: str = "", is_held: IsHeld = holds_nothing
    ) -> Iterator[Piece]:
        """Yield the selected entries and what is in them. `marker` and `name` are those of a `Destination`."""


def read_file(source: Source, path: str, max_bytes: int) -> tuple[Entry | None, bytes]:
    """Return the entry and the content of a regular file, up to some more than `max_bytes`. Raises CopyError."""
    first, content = None, bytearray()
    for entry, _, data in source.read(Selection.of_file(path)):
        if not entry.has_content:
            return None, b""
        first = first or entry
        content += data
        if len(content) > max_bytes or len(content) == entry.size:
            break
    return first, bytes(content)
