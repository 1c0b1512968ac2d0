"""The file or directory that becomes a data set. Whatever would not arrive whole is refused before the upload."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.client.errors import CommandError
from flurm.trees import walking
from flurm.trees.listing import FAILED, FILE, LINK, SKIPPED, Entry, is_inner_link, is_within
from flurm.trees.walking import Tree
from protocol.data_sets import MAX_BYTES, MAX_FILES
from protocol.job_directory import SUBMISSION_NAME
from protocol.sizes import format_size


class Source(NamedTuple):
    """The tree to send, and the size and number of its entries."""

    tree: Tree
    size: int
    files: int


def inspect_source(text: str, *, dereferences: bool = False) -> Source:
    """Measure a file or directory. `dereferences` follows the links that lead out of it. Raises CommandError."""
    path, size, files, followed = Path(os.path.realpath(text)), 0, 0, dict[str, str]()
    if path.name == SUBMISSION_NAME:
        raise CommandError(f"{text} has the variables of a job's submitter, so it cannot be a data set")
    try:
        os.stat(text)  # noqa: PTH116 - a Path would take "" for the current directory.
        if path.is_dir():
            tree = Tree(str(path), lambda inner: inner.rpartition("/")[2] == SUBMISSION_NAME, followed)
        else:
            tree = Tree(str(path.parent), lambda inner: inner not in ("", path.name))
        for entry in _check_entries(tree, "", followed if dereferences else None):
            size, files = size + entry.size, files + bool(entry.path)
            if size > MAX_BYTES or files >= MAX_FILES:
                limits = f"{format_size(MAX_BYTES)} and fewer than {MAX_FILES:,} files"
                raise CommandError(f"{text} is too large: a data set can have {limits}")
    except OSError as error:
        raise CommandError(f"cannot read {error.filename}: {error.strerror}") from None
    if not files:
        raise CommandError(f"{text} is empty")
    return Source(tree, size, files)


def _check_entries(tree: Tree, top: str, followed: dict[str, str] | None) -> Iterator[Entry]:
    """Yield the entries at and below `top`. Links that lead out of it are added to `followed`, or else refused."""
    for entry in tree.walk(top):
        location = f"{tree.root}/{entry.path}"
        if entry.kind == LINK and not is_inner_link(f"top/{entry.path.removeprefix(top).lstrip('/')}", entry.target):
            _follow(tree, entry, followed)
            yield from _check_entries(tree, entry.path, followed)
        elif entry.kind == FAILED or (entry.kind == FILE and not os.access(location, os.R_OK)):
            raise CommandError(
                f"cannot read {location}: {entry.target if entry.kind == FAILED else 'Permission denied'}"
            )
        elif entry.kind == SKIPPED and entry.target == walking.OTHER_FILE_SYSTEM:
            raise CommandError(f"{location} is another file system; make it a data set of its own")
        elif entry.kind == SKIPPED:
            raise CommandError(f"{location} is not a regular file, directory or link")
        else:
            yield entry


def _follow(tree: Tree, link: Entry, followed: dict[str, str] | None) -> None:
    location = f"{tree.root}/{link.path}"
    described = f"{location} is a link to {link.target}"
    if followed is None:
        raise CommandError(f"{described}, which the nodes would not have; --dereference uploads what it leads to")
    try:
        target = os.path.realpath(location, strict=True)
    except OSError as error:
        raise CommandError(f"{described}, which cannot be read: {error.strerror}") from None
    if any(is_within(os.path.realpath(parent), target.rstrip("/")) for parent in Path(location).parents):
        raise CommandError(f"{described}, which contains it")
    followed[link.path] = target
