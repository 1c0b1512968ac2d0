"""Reading a directory into a snapshot: its entries, the limits, and the digests of the files' chunks.

Symbolic links are never followed. Only the digests stay in memory; the chunks to upload are read again.
"""

import hashlib
import os
import stat
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from flurm.client.errors import CommandError
from flurm.client.sync.ignore import FLURM_FILE
from flurm.client.sync.selection import select_entries, unreadable
from protocol import code_snapshots as wire
from protocol.code_snapshots import CHUNK_BYTES, File, Limits, Manifest
from protocol.sizes import format_size

MAX_LISTED = 5
_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


class FileChangedError(CommandError):
    """A file changed between the scan and its upload. Appending to it does not count."""


@dataclass
class Tree:
    """The entries of a directory that are not ignored, with relative paths."""

    root: Path
    directories: list[str] = field(default_factory=list)
    sizes: dict[str, int] = field(default_factory=dict)
    """The regular files."""
    links: dict[str, str] = field(default_factory=dict)
    outside_links: list[str] = field(default_factory=list)
    """The symbolic links that are left out because they lead out of `root`."""
    mtimes_ns: dict[str, int] = field(default_factory=dict)
    modes: dict[str, int] = field(default_factory=dict)
    """The permissions of the directories and regular files."""

    def __len__(self) -> int:
        return len(self.directories) + len(self.sizes) + len(self.links)


class Snapshot:
    """A directory's manifest, and where its chunks are."""

    def __init__(self, tree: Tree) -> None:
        """Read and hash the files of a tree. Raises CommandError."""
        self.tree = tree
        self._locations: dict[bytes, tuple[str, int, int]] = {}
        files = [file for path in sorted(tree.sizes) if (file := self._hash_file(path))]
        links = [(os.fsencode(path), os.fsencode(target)) for path, target in sorted(tree.links.items())]
        self.manifest = Manifest(sorted(map(os.fsencode, tree.directories)), files, links, [], [])
        for path in self.manifest.paths():
            self.manifest.mtimes_ns.append(min(max(tree.mtimes_ns[os.fsdecode(path)], 0), wire.MAX_MTIME_NS))
        with_modes = (*self.manifest.directories, *(file.path for file in files))
        self.manifest.modes.extend(tree.modes[os.fsdecode(path)] for path in with_modes)
        try:
            self.digest, self.packed_manifest = wire.encode_manifest(self.manifest)
        except wire.InvalidSnapshotError as error:
            raise CommandError(f"--sync: {tree.root}: {error}") from None

    def read_chunks(self, digests: Iterable[bytes]) -> Iterator[bytes]:
        """Yield compressed chunks. Raises FileChangedError."""
        for digest in digests:
            path, offset, size = self._locations[digest]
            try:
                fd = os.open(f"{self.tree.root}/{path}", _OPEN_FLAGS)
                try:
                    data = os.pread(fd, size, offset)
                finally:
                    os.close(fd)
            except OSError:
                data = b""
            if hashlib.sha256(data).digest() != digest:
                raise FileChangedError(f"--sync: {path} keeps changing; wait for it, or list it in {FLURM_FILE}")
            yield wire.compress(data)

    def _hash_file(self, path: str) -> File | None:
        """Describe a file as it is now. Return None if it has vanished."""
        chunks, size = [], 0
        try:
            fd = os.open(f"{self.tree.root}/{path}", _OPEN_FLAGS)  # A file object would cost as much as the digest.
            try:
                info = os.fstat(fd)
                while size % CHUNK_BYTES == 0 and (data := _read(fd, size, min(CHUNK_BYTES, info.st_size - size))):
                    chunks.append(hashlib.sha256(data).digest())
                    self._locations[chunks[-1]] = path, size, len(data)
                    size += len(data)
            finally:
                os.close(fd)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise unreadable(self.tree.root / path, error) from None
        self.tree.mtimes_ns[path], self.tree.modes[path] = info.st_mtime_ns, info.st_mode & 0o777
        return File(os.fsencode(path), size, bool(info.st_mode & stat.S_IXUSR), tuple(chunks))


def _read(fd: int, offset: int, size: int) -> bytes:
    """Read `size` bytes unless the file ends. A network file system may return less at a time."""
    data = b""
    while len(data) < size and (more := os.pread(fd, size - len(data), offset + len(data))):
        data += more
    return data


def scan(root: Path, limits: Limits, left_out: Container[str] = ()) -> Tree:
    """List what a snapshot of a directory contains. Raises CommandError, also if it exceeds a limit."""
    tree, prefix_length = Tree(root), len(str(root).rstrip("/")) + 1
    for entry in select_entries(root, left_out):
        try:
            _add_entry(tree, entry.path[prefix_length:], entry)
        except FileNotFoundError:
            continue  # An editor's temporary file.
        except OSError as error:
            raise unreadable(entry.path, error) from None
        # A little more than the limit is read, so that the error can say where the files are.
        if len(tree) > 2 * limits.max_files:
            break
    _check_limits(tree, limits, is_partial=len(tree) > 2 * limits.max_files)
    return tree


def _add_entry(tree: Tree, path: str, entry: os.DirEntry[str]) -> None:
    """Add an entry unless it is a special file. Raises CommandError or OSError."""
    if len(os.fsencode(path)) > wire.MAX_PATH_BYTES or len(os.fsencode(entry.name)) > wire.MAX_NAME_BYTES:
        raise CommandError(f"--sync: the path {entry.path} is too long; rename it, or list it in {FLURM_FILE}")
    info = entry.stat(follow_symlinks=False)
    tree.mtimes_ns[path], tree.modes[path] = info.st_mtime_ns, info.st_mode & 0o777
    if stat.S_ISREG(info.st_mode):
        tree.sizes[path] = info.st_size
    elif stat.S_ISDIR(info.st_mode):
        tree.directories.append(path)
    elif stat.S_ISLNK(info.st_mode):
        target = Path(os.path.realpath(entry.path))
        if target.is_relative_to(tree.root):
            tree.links[path] = os.path.relpath(target, (tree.root / path).parent)
        else:
            tree.outside_links.append(path)


def _check_limits(tree: Tree, limits: Limits, *, is_partial: bool) -> None:
    at_least = "at least " if is_partial else ""
    size = sum(tree.sizes.values())
    if len(tree) > limits.max_files:
        counts = Counter(_top_directory(path) for path in (*tree.directories, *tree.sizes, *tree.links))
        problem = f"{at_least}{len(tree):,} files, and the limit is {limits.max_files:,} (sync_max_files)"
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
