"""The file or directory that becomes a data set. Whatever would not arrive whole is refused before the upload."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.client.errors import CommandError
from flurm.util.file_copy.pages import PRIVATE_NAME, is_inner_link
from flurm.util.tree_copy.listing import MAX_DEPTH
from protocol.data_sets import MAX_BYTES, MAX_FILES
from protocol.sizes import format_size


class LeftOut(NamedTuple):
    """The container of all paths other than one file's name, or of only the files that are never delivered."""

    only: str = ""

    def __contains__(self, path: object) -> bool:
        """Return whether a path is not part of the data set."""
        return path != self.only if self.only else str(path).rpartition("/")[2] == PRIVATE_NAME


class Source(NamedTuple):
    """The directory to send, what to leave out of it, and the size and number of the other entries."""

    root: str
    left_out: LeftOut
    size: int
    files: int
    followed: dict[str, str]
    """Where each link leads that is replaced by its target."""


def inspect_source(text: str, *, dereferences: bool = False) -> Source:
    """Measure a file or directory. `dereferences` follows the links that lead out of it. Raises CommandError."""
    path, size, files = Path(os.path.realpath(text)), 0, 0
    inspector = _Inspector(str(path), dereferences=dereferences)
    if path.name == PRIVATE_NAME:
        raise CommandError(f"{text} has the variables of a job's submitter, so it cannot be a data set")
    try:
        top = path.stat() if text else os.stat(text)  # noqa: PTH116
        is_directory = stat.S_ISDIR(top.st_mode)
        for entry_size in inspector.sizes("", "top", (top,)) if is_directory else [_size_of_file(str(path), top)]:
            size, files = size + entry_size, files + 1
            if size > MAX_BYTES or files >= MAX_FILES:
                limits = f"{format_size(MAX_BYTES)} and fewer than {MAX_FILES:,} files"
                raise CommandError(f"{text} is too large: a data set can have {limits}")
    except OSError as error:
        raise CommandError(f"cannot read {error.filename}: {error.strerror}") from None
    if not files:
        raise CommandError(f"{text} is empty")
    return (
        Source(str(path), LeftOut(), size, files, inspector.followed)
        if is_directory
        else Source(str(path.parent), LeftOut(path.name), size, 1, {})
    )


class _Inspector:
    """The walk through a directory. Methods raise CommandError or OSError."""

    def __init__(self, root: str, *, dereferences: bool) -> None:
        self._root, self._dereferences = root, dereferences
        self.followed: dict[str, str] = {}

    def sizes(self, prefix: str, inner: str, parents: tuple[os.stat_result, ...]) -> Iterator[int]:
        """Yield the size of each entry below a directory. `inner` is its path since the last link that was followed."""
        with os.scandir(f"{self._root}/{prefix}") as found:
            entries = [entry for entry in found if entry.name != PRIVATE_NAME]
        for entry in entries:
            status, path, since_link = entry.stat(follow_symlinks=False), prefix + entry.name, f"{inner}/{entry.name}"
            if stat.S_ISLNK(status.st_mode) and not is_inner_link(since_link, os.readlink(entry.path)):  # noqa: PTH115
                status, since_link = self._follow(entry.path, path, parents), "top"
            if stat.S_ISLNK(status.st_mode):
                yield 0
            elif not stat.S_ISDIR(status.st_mode):
                yield _size_of_file(entry.path, status)
            elif status.st_dev != parents[-1].st_dev and path not in self.followed:
                raise CommandError(f"{entry.path} is another file system; make it a data set of its own")
            elif len(parents) > MAX_DEPTH:
                raise CommandError(f"{entry.path} is nested more than {MAX_DEPTH} levels deep")
            else:
                yield 0
                yield from self.sizes(f"{path}/", since_link, (*parents, status))

    def _follow(self, link: str, path: str, parents: tuple[os.stat_result, ...]) -> os.stat_result:
        described = f"{link} is a link to {os.readlink(link)}"  # noqa: PTH115
        if not self._dereferences:
            raise CommandError(f"{described}, which the nodes would not have; --dereference uploads what it leads to")
        try:
            status = os.stat(link)  # noqa: PTH116
        except OSError as error:
            raise CommandError(f"{described}, which cannot be read: {error.strerror}") from None
        if any(os.path.samestat(status, parent) for parent in parents):
            raise CommandError(f"{described}, which contains it")
        self.followed[path] = os.path.realpath(link)
        return status


def _size_of_file(path: str, status: os.stat_result) -> int:
    if not stat.S_ISREG(status.st_mode):
        raise CommandError(f"{path} is not a regular file, directory or link")
    if not os.access(path, os.R_OK):
        raise CommandError(f"cannot read {path}: Permission denied")
    return status.st_size
