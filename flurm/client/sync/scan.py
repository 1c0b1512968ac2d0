"""Reading a directory into a snapshot: its entries, the limits, and the digests of the files' chunks.

Symbolic links are never followed. Only the digests stay in memory; the chunks to upload are read again.
"""

import errno
import hashlib
import os
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from pathlib import Path

from flurm.client.errors import CommandError
from flurm.client.sync.ignore import FLURM_FILE
from flurm.client.sync.selection import select_entries, unreadable
from flurm.trees import walking
from flurm.trees.listing import DIRECTORY, FAILED, FILE, LINK, SKIPPED, Entry, HardLinks
from flurm.trees.snapshots import to_manifest
from protocol import code_snapshots as wire
from protocol.code_snapshots import CHUNK_BYTES, Limits
from protocol.sizes import format_size

MAX_LISTED = 5
SMALL_TREE_FILES, SMALL_TREE_BYTES = 2000, 16 << 20
"""A tree up to this size is quicker to hash than its limits are to fetch. The gateway checks them anyway."""


class FileChangedError(CommandError):
    """A file changed between the scan and its upload. Appending to it does not count."""


@dataclass
class Tree:
    """The entries of a directory that are not ignored, in order."""

    root: Path
    entries: list[Entry] = field(default_factory=list)
    outside_links: list[str] = field(default_factory=list)
    """The symbolic links that are left out because they lead out of `root`."""

    @cached_property
    def sizes(self) -> dict[str, int]:
        """The sizes of the regular files, by path."""
        return {entry.path: entry.size for entry in self.entries if entry.kind == FILE}

    @cached_property
    def links(self) -> dict[str, str]:
        """The targets of the symbolic links, by path."""
        return {entry.path: entry.target for entry in self.entries if entry.kind == LINK}

    @cached_property
    def directories(self) -> list[str]:
        """The paths of the directories."""
        return [entry.path for entry in self.entries if entry.kind == DIRECTORY]


class Snapshot:
    """A directory's manifest, and where its chunks are."""

    def __init__(self, tree: Tree) -> None:
        """Read and hash the files of a tree. Raises CommandError."""
        self.tree, self._files, links = tree, walking.Tree(str(tree.root)), HardLinks()
        self._locations: dict[bytes, tuple[str, int, int]] = {}
        hashed = (self._hash_file(entry) if entry.kind == FILE else entry for entry in tree.entries)
        self.manifest = to_manifest([links.link_up(entry) for entry in hashed if entry])
        try:
            self.digest, self.packed_manifest = wire.encode_manifest(self.manifest)
        except wire.InvalidSnapshotError as error:
            raise CommandError(f"--sync: {tree.root}: {error}") from None

    def read_chunks(self, digests: Iterable[bytes]) -> Iterator[bytes]:
        """Yield compressed chunks. Raises FileChangedError."""
        for digest in digests:
            path, offset, size = self._locations[digest]
            try:
                with open(self._files.open(path), "rb", buffering=0) as file:
                    data = walking.read_at(file.fileno(), offset, size)
            except OSError:
                data = b""
            if hashlib.sha256(data).digest() != digest:
                raise FileChangedError(f"--sync: {path} keeps changing; wait for it, or list it in {FLURM_FILE}")
            yield wire.compress(data)

    def _hash_file(self, listed: Entry) -> Entry | None:
        """Describe a file as it is now. Return None if it has vanished."""
        names, size = [], 0
        try:
            fd = self._files.open(listed.path)  # A file object would cost as much as the digest.
            try:
                entry = walking.describe(listed.path, os.fstat(fd))
                while size % CHUNK_BYTES == 0 and size < entry.size:
                    if not (data := walking.read_at(fd, size, min(CHUNK_BYTES, entry.size - size))):
                        break
                    self._locations[digest := hashlib.sha256(data).digest()] = entry.path, size, len(data)
                    names.append(digest.hex())
                    size += len(data)
            finally:
                os.close(fd)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise unreadable(self.tree.root / listed.path, error) from None
        return entry._replace(size=size, blobs=names)


def scan(root: Path, get_limits: Callable[[], Limits], left_out: Container[str] = ()) -> Tree:
    """List what a snapshot of a directory contains. Raises CommandError, also if a large one exceeds a limit."""
    tree, prefix_length = Tree(root), len(str(root).rstrip("/")) + 1
    paths = (entry.path[prefix_length:] for entry in select_entries(root, left_out))
    selected = set(islice(paths, SMALL_TREE_FILES + 1))
    limits = get_limits() if len(selected) > SMALL_TREE_FILES else None
    if limits is not None:  # A little more than the limit is read, so that the error can say where the files are.
        selected.update(islice(paths, max(0, 2 * limits.max_files + 1 - len(selected))))
    for entry in walking.Tree(str(root), lambda path: bool(path) and path not in selected, crosses_mounts=True).walk():
        if entry.path and entry.kind != SKIPPED:
            _add_entry(tree, entry)
    if limits is not None:
        check_limits(tree, limits, is_partial=len(selected) > 2 * limits.max_files)
    elif sum(tree.sizes.values()) > SMALL_TREE_BYTES:
        check_limits(tree, get_limits())
    return tree


def _add_entry(tree: Tree, entry: Entry) -> None:
    if not wire.is_inner_path(os.fsencode(entry.path)):
        raise CommandError(
            f"--sync: the path {tree.root / entry.path} is too long; rename it, or list it in {FLURM_FILE}"
        )
    if entry.kind == FAILED:
        raise unreadable(tree.root / entry.path, OSError(errno.EIO, entry.target))
    if entry.kind != LINK:
        tree.entries.append(entry)
    elif (target := Path(os.path.realpath(tree.root / entry.path))).is_relative_to(tree.root):
        tree.entries.append(entry._replace(target=os.path.relpath(target, (tree.root / entry.path).parent)))
    else:
        tree.outside_links.append(entry.path)


def check_limits(tree: Tree, limits: Limits, *, is_partial: bool = False) -> None:
    """Raise a CommandError that says where the files are, if a tree exceeds a limit."""
    at_least = "at least " if is_partial else ""
    size = sum(tree.sizes.values())
    if len(tree.entries) > limits.max_files:
        counts = Counter(_top_directory(entry.path) for entry in tree.entries)
        problem = f"{at_least}{len(tree.entries):,} files, and the limit is {limits.max_files:,} (sync_max_files)"
        rows = ["Most files are in:", *(f"{count:>12,}  {name}" for name, count in counts.most_common(MAX_LISTED))]
    elif size > limits.max_bytes:
        problem, rows = f"{format_size(size)}, and the limit is {format_size(limits.max_bytes)} (sync_max_size)", []
    else:
        return
    advice = (
        f"List what the job does not need in {tree.root / FLURM_FILE}, send it with `flurm data put`, or use --no-sync."
    )
    raise CommandError("\n".join([f"--sync: {tree.root} has {problem}.", *rows, describe_largest(tree), advice]))


def describe_largest(tree: Tree) -> str:
    """List the largest files and top-level directories of a tree."""
    directories = Counter[str]()
    for path, size in tree.sizes.items():
        if "/" in path:
            directories[_top_directory(path)] += size
    lines = []
    for kind, sizes in (("files", Counter(tree.sizes)), ("directories", directories)):
        rows = [f"{format_size(size):>12}  {path}" for path, size in sizes.most_common(MAX_LISTED)]
        lines += [f"The largest {kind} are:", *rows] if rows else []
    return "\n".join(lines)


def _top_directory(path: str) -> str:
    return f"{path.partition('/')[0]}/" if "/" in path else "./"
