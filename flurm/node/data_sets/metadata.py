"""The quick check of a cached version before each job gets it. Read-only files do not stop a job of root's.

    data/ID.stats     a line of JSON for each entry: its path and type, and but for a directory its size and time

As in `checksums`, everything goes through one descriptor of the version's directory.
"""

import functools
import json
import os
import shutil
import stat
import threading
import time
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path

from flurm.node.data_sets import checksums
from flurm.trees.stored import StoredTree
from flurm.util.atomic_write import temp_path_for

_checked_s: dict[Path, float] = {}
"""When the last check of each version began."""


def record(directory: Path) -> None:
    """Record the entries of a version. Raises OSError."""
    stats = directory.with_suffix(checksums.STATS_SUFFIX)
    with checksums.open_files(directory) as top, temp_path_for(stats) as temp_path:
        with open(os.open(temp_path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as lines:
            lines.writelines(_describe_entries(top))
            lines.flush()
            os.fsync(lines.fileno())
        temp_path.replace(stats)


def check(directory: Path) -> list[str]:
    """Delete what has been added to a version, and return the files that are damaged. Raises OSError."""
    asked_s = time.monotonic()
    if damaged := checksums.list_damaged(directory):  # Its repair may hold the lock for long.
        return damaged
    with _lock_of(directory):
        if _checked_s.get(directory, 0) < asked_s:  # The tasks of an array share one check.
            started_s = time.monotonic()
            _compare(directory)
            _checked_s[directory] = started_s
    return checksums.list_damaged(directory)


def repair(directory: Path, source: StoredTree) -> None:
    """Write a version's damaged files again, with those that have changed since. Raises CopyError or OSError."""
    with _lock_of(directory):
        _compare(directory)
        checksums.repair(directory, source)
        record(directory)  # The damage may have been in there.


@functools.cache
def _lock_of(directory: Path) -> threading.Lock:
    return threading.Lock()


def _compare(directory: Path) -> None:
    if not (stats := directory.with_suffix(checksums.STATS_SUFFIX)).exists():  # Release 0.5.0 has fetched it.
        record(directory)
        return
    with checksums.open_files(directory) as top, stats.open("rb") as lines:
        if all(old == new for old, new in zip_longest(lines, _describe_entries(top))):
            return
        found = {path: rest for path, *rest in map(json.loads, _describe_entries(top))}
        lines.seek(0)
        try:
            recorded = {path: rest for path, *rest in map(json.loads, lines)}
        except ValueError, TypeError:  # Nothing tells any longer which files are right.
            checksums.mark_damaged(directory, top, [*found])
            return
        added = [path for path in reversed(found) if found[path][:1] != recorded.get(path, [])[:1]]
        for path in added:
            _remove(top, path, is_directory=found[path][0] == stat.S_IFDIR)
        changed = [path for path, rest in recorded.items() if found.get(path) != rest]
        if changed or "." not in recorded:  # Damage to the record makes the version's own files look added.
            checksums.mark_damaged(directory, top, [*changed, *added])


def _remove(top: int, path: str, *, is_directory: bool) -> None:
    os.chmod(parent := path.rpartition("/")[0] or ".", 0o755, dir_fd=top)  # noqa: S103
    (shutil.rmtree if is_directory else os.unlink)(path, dir_fd=top)
    os.chmod(parent, 0o555, dir_fd=top)  # noqa: S103


def _describe_entries(top: int) -> Iterator[bytes]:
    """Yield the lines of the record, with parents before their entries, but the top last."""
    for parent, directories, names, fd in os.fwalk(dir_fd=top):
        directories.sort()
        prefix = f"{parent}/".removeprefix("./")
        for name in sorted([*directories, *names]):
            try:
                status = os.lstat(name, dir_fd=fd)
            except FileNotFoundError:
                continue
            kind = stat.S_IFMT(status.st_mode)
            details = () if kind == stat.S_IFDIR else (status.st_size, status.st_mtime_ns)
            yield b"%b\n" % json.dumps([prefix + name, kind, *details]).encode()
    yield b'[".", %d]\n' % stat.S_IFDIR
