"""Makes a directory equal to a generation. An interrupted restore can be repeated, and skips what is complete."""

import os
import shutil
from collections.abc import Callable, Container, Iterator
from pathlib import Path

from flurm.trees import listing
from flurm.trees.listing import BLOB_BYTES, DIRECTORY, FILE, LINK, OMITTED, SAME_AS, Entry
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from flurm.trees.writing import Writer


def restore_tree(
    source: StoredTree,
    root: str,
    *,
    left_out: Container[str] = (),
    progress: Callable[[int], None] = lambda size: None,
    resumes_files: bool = False,
) -> None:
    """Restore into an existing directory, and delete what the generation lacks. Raises CopyError or OSError.

    The paths in `left_out` stay as they are, and so do the files that the generation has omitted. `resumes_files`
    continues within a large file. It is for a generation that never changes, in a directory that nothing else uses.
    """
    if not source.pages:
        return
    with Writer(root) as writer:
        begun = _remove_others(source, root, left_out, resumes_files)
        for entry, offset in begun:
            rest = entry._replace(size=entry.size - offset, blobs=entry.blob_names()[offset // BLOB_BYTES :])
            for _, position, data in source.read_entries([rest]):
                writer.write(entry, offset + position, data)
                progress(len(data))
        second_names: list[Entry] = []
        for entry, offset, data in source.read_entries(_list_missing(source, root, left_out, second_names)):
            writer.write(entry, offset, data)
            progress(len(data))
        for entry in second_names:
            if not writer.try_to_link(entry):
                writer.write_all(source.read_entries([entry]))


def measure_tree(root: str) -> int:
    """Return the size of the files below a directory. Raises OSError."""
    return sum(entry.size for entry in Tree(root).walk())


def _remove_others(
    source: StoredTree, root: str, left_out: Container[str], resumes_files: bool
) -> list[tuple[Entry, int]]:
    """Delete what differs from the generation, and return the files to continue, each with its offset."""
    begun, omitted = [], None
    for found, wanted in listing.pair_up(Tree(root, left_out.__contains__).walk(), source.entries()):
        omitted = wanted.path if wanted and wanted.kind == OMITTED else omitted
        if not (found and found.path) or (omitted and listing.is_within(found.path, omitted)):
            continue
        if wanted and _may_stay(found, wanted):
            continue
        if resumes_files and wanted and found.kind == wanted.kind == FILE and BLOB_BYTES <= found.size < wanted.size:
            begun.append((wanted, found.size - found.size % BLOB_BYTES))
        elif found.kind == DIRECTORY:
            shutil.rmtree(f"{root}/{found.path}")
        elif found.kind in (FILE, LINK):
            Path(root, found.path).unlink()
    return begun


def _may_stay(found: Entry, wanted: Entry) -> bool:
    if wanted.has_content:
        return (found.kind, found.size, found.mtime_ns, found.mode) == (FILE, wanted.size, wanted.mtime_ns, wanted.mode)
    return (found.kind, found.target) == (wanted.kind, wanted.target)


def _list_missing(
    source: StoredTree, root: str, left_out: Container[str], second_names: list[Entry]
) -> Iterator[Entry]:
    """Yield all directories and the other entries that have to be written, but collect the later hard links."""
    links = listing.HardLinks()
    for entry in (links.link_up(entry) for entry in source.entries() if entry.path and entry.path not in left_out):
        if entry.has_content and SAME_AS in entry.target:
            second_names.append(entry)
        elif entry.kind == DIRECTORY or (entry.kind != OMITTED and not os.path.lexists(f"{root}/{entry.path}")):
            yield entry
