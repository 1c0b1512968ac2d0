"""The entries of a page. The page's data is the concatenation of its files' pieces."""

import fnmatch
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

PAGE_BYTES, MAX_ENTRIES, MAX_DEPTH = 4 << 20, 1000, 100
MAX_MESSAGE_BYTES = 2 * PAGE_BYTES
TEMP_PREFIX = ".flurm-part-"
"""The start of the names of unfinished files, and of the marker in a destination directory."""
PRIVATE_NAME = ".flurm-submission"
"""The name of a file that is never copied, even if it is named. In job directories of 0.4.0, it holds secrets."""
DIRECTORY, FILE, LINK, SKIPPED, FAILED = KINDS = "directory", "file", "link", "skipped", "failed"
KEPT = "kept"
"""The kind of an entry that the destination has no use for. Only a reply has it."""
CONTENTS = "."
"""The new name that makes a directory's entries the destination's own."""


class Entry(NamedTuple):
    """A directory, a link, a piece of a file, or the reason why one is left out."""

    kind: str = ""
    path: str = ""
    """The path, whose first component is the name of the source."""
    text: str = ""
    """A link's target, or the reason."""
    mode: int = 0
    mtime_ns: int = 0
    size: int = 0
    offset: int = 0
    length: int = 0


def has_wildcard(name: str) -> bool:
    """Return whether a name could be a shell pattern."""
    return bool(re.search(r"[*?\[]", name))


def is_selected(name: str, pattern: str) -> bool:
    """Return whether a name is the given one or matches it, as in a shell."""
    return name == pattern or (fnmatch.fnmatchcase(name, pattern) and name.startswith(".") <= pattern.startswith("."))


def is_inner_link(path: str, target: str) -> bool:
    """Return whether a link stays inside the copied directory, whatever other links this check has accepted."""
    names = [name for name in target.split("/") if name not in ("", ".")]
    levels = names.count("..")
    return not target.startswith("/") and levels < path.count("/") and set(names[:levels]) <= {".."}


def parse_page(rows: list[Any], data: bytes, pattern: str) -> Iterator[tuple[Entry, memoryview]]:
    """Yield each entry with its piece of the data. Raises ValueError or TypeError for one that was not asked for."""
    if len(rows) > MAX_ENTRIES:
        raise ValueError("too many entries")
    rest = memoryview(data)
    for entry in (Entry(*row) for row in rows):
        if list(map(type, entry)) != list(map(type, Entry())) or entry.kind not in KINDS:
            raise ValueError("unknown entry")
        names = entry.path.split("/")
        if {"", ".", ".."} & set(names) or len(names) > MAX_DEPTH or not is_selected(names[0], pattern):
            raise ValueError(f"unexpected path {entry.path[:200]!r}")
        if not (0 <= entry.length <= len(rest) and 0 <= entry.offset <= entry.size - entry.length):
            raise ValueError(f"wrong size of {entry.path[:200]!r}")
        yield entry, rest[: entry.length]
        rest = rest[entry.length :]
