"""The versions of data sets that this node's jobs read, as plain files in the spool.

    data/ID/files/    the files, which belong to the daemon's user and are read-only
    data/ID/          is open to all if the version is shared, and otherwise belongs and is open only to its owner
    data/ID.part/     the same while it is being fetched, closed to everybody
    data/ID.json      the version's record. It exists once the files are on disk, and has the time of their last use

Only the leader knows which jobs have this node, so it is asked before each eviction. A job that begins after its answer
has marked its version as used by the time it gets the path.
"""

import contextlib
import errno
import os
import re
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

import msgspec

from flurm.node import job_directory, spool
from flurm.node.data_sets import checksums, metadata
from flurm.portable.files import sync_file_system
from flurm.trees import restoring
from flurm.trees.calls import CopyError
from flurm.trees.listing import DIRECTORY, FILE, Entry
from flurm.trees.store import reserve_bytes
from flurm.trees.stored import StoredTree
from flurm.trees.walking import Tree
from flurm.util.disk_space import FILE_OVERHEAD_BYTES, NoRoomError, free_bytes
from protocol.data_sets import ID_PATTERN, VersionInfo

CACHE_DIR = "data"
CLOCK_SLACK_S = 1.0
_lock = threading.Lock()
"""Orders the use of a version and its eviction."""


def space_for(version: VersionInfo) -> int:
    """Return about how many bytes a version's files take."""
    return version.size + version.files * FILE_OVERHEAD_BYTES


class Cache:
    """The cached versions. Thread-safe, provided that only one thread fetches each."""

    def __init__(self, spool_dir: Path, list_used: Callable[[], Collection[str]]) -> None:
        """Use this spool. `list_used` returns the versions that this node's jobs have, or raises CopyError."""
        self.root, self._list_used = spool_dir / CACHE_DIR, list_used

    def ids(self) -> list[str]:
        """Return the versions that are here in whole or in part."""
        return sorted({match[0] for path in self.root.glob("*") if (match := re.match(ID_PATTERN, path.name))})

    def find(self, version_id: str) -> VersionInfo | None:
        """Return the record of a version if it is ready. Raises OSError."""
        record = spool.read_record(self.root, f"{version_id}.json") if (self.root / version_id).is_dir() else None
        return msgspec.convert(record, VersionInfo) if record else None

    def use(self, version: VersionInfo, uid: int) -> str | None:
        """Open a version to a user who may read it, and return its path if it is still here. Raises OSError."""
        with _lock:
            if self.find(version.id) is None:
                return None
            os.utime(self.root / f"{version.id}.json")
            if not version.is_shared:
                os.chown(self.root / version.id, uid, -1)
        return str(self.root / version.id / "files")

    def room_bytes(self) -> int:
        """Return the free space beyond the reserve that copies and caches leave, which may be negative."""
        disk = os.statvfs(self.root.parent)
        return free_bytes(str(self.root)) - reserve_bytes(disk.f_blocks * disk.f_frsize)

    def size(self) -> int:
        """Return the space that the complete versions take."""
        return sum(map(space_for, filter(None, map(self.find, self.ids()))))

    def free_up(self, size: int, kept: Collection[str] = ()) -> None:
        """Evict the least recently used versions that no job has, if that frees `size` bytes. Raises CopyError."""
        if size <= 0 or not (cached := list(filter(None, map(self.find, self.ids())))):
            return
        asked_s, used = time.time(), {*self._list_used(), *kept}
        unused = sorted((each for each in cached if each.id not in used), key=lambda each: self.used_s(each.id))
        if sum(map(space_for, unused)) >= size:
            for version in unused:
                if size > 0 and self._evict(version.id, asked_s):
                    size -= space_for(version)

    def evict(self, version_ids: Collection[str]) -> None:
        """Evict those of these versions that no job has. None of them may be being fetched. Raises CopyError."""
        if version_ids:
            asked_s, used = time.time(), self._list_used()
            for version_id in version_ids:
                if version_id not in used:
                    self._evict(version_id, asked_s)

    def fetch(self, version: VersionInfo, source: StoredTree, progress: Callable[[int], None]) -> None:
        """Get a version from a copy, continuing an earlier attempt. Raises CopyError, NoRoomError or OSError."""
        self.root.mkdir(exist_ok=True)
        self.root.chmod(0o711)
        staging = self.root / f"{version.id}.part"
        if not (staging.is_dir() and spool.read_record(self.root, f"{version.id}.json")):
            self._forget(version.id)
            self._remove([self.root / version.id])
            staging.mkdir(0o700, exist_ok=True)
            (staging / "files").mkdir(exist_ok=True)
            try:
                self._download(version, source, str(staging / "files"), progress)
            except NoRoomError, OSError:
                self._remove([staging])
                raise
            sync_file_system(staging)
            spool.write_record(self.root, f"{version.id}.json", msgspec.to_builtins(version))
        _make_read_only(str(staging / "files"))
        metadata.record(staging)
        sync_file_system(staging)
        staging.chmod(0o555 if version.is_shared else 0o500)
        staging.rename(self.root / version.id)

    def _download(self, version: VersionInfo, source: StoredTree, root: str, progress: Callable[[int], None]) -> None:
        _check_declared_size(version, source.entries())
        present = restoring.measure_tree(root)
        progress(present)
        remaining = space_for(version) - present

        def no_room() -> NoRoomError:
            free = free_bytes(root)
            reserve = free - self.room_bytes()
            return NoRoomError(str(self.root), free + space_for(version) - remaining, space_for(version) + reserve)

        def count(size: int) -> None:
            nonlocal remaining
            remaining -= size
            if size >> 20 and self.room_bytes() < 0:  # Something else is filling the disk too.
                raise no_room()
            progress(size)

        self.free_up(remaining - self.room_bytes())
        disk = os.statvfs(root)
        if remaining > self.room_bytes() or (disk.f_files and not present and disk.f_favail < 2 * version.files):
            raise no_room()
        try:
            restoring.restore_tree(source, root, progress=count, resumes_files=True)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                raise no_room() from None
            raise

    def _forget(self, version_id: str) -> None:
        for suffix in (".json", checksums.SUMS_SUFFIX, checksums.STATS_SUFFIX, checksums.DAMAGED_SUFFIX):
            (self.root / f"{version_id}{suffix}").unlink(missing_ok=True)

    def used_s(self, version_id: str) -> float:
        """Return when a job last got a version, or 0."""
        with contextlib.suppress(FileNotFoundError):
            return (self.root / f"{version_id}.json").stat().st_mtime
        return 0.0

    def _evict(self, version_id: str, asked_s: float) -> bool:
        with _lock:
            if asked_s - CLOCK_SLACK_S < self.used_s(version_id) < time.time() + CLOCK_SLACK_S:
                return False
            self._forget(version_id)
            for name in (version_id, f"{version_id}.part"):
                with contextlib.suppress(FileNotFoundError):
                    (self.root / name).rename(self.root / f"{version_id}.old-{secrets.token_hex(4)}")
        self._remove(self.root.glob(f"{version_id}.old-*"))
        return True

    def _remove(self, paths: Iterable[Path]) -> None:
        for path in paths:
            with contextlib.suppress(FileNotFoundError):
                os.chown(path, os.geteuid(), -1)
                job_directory.remove_tree({"path": str(path)}, -1)


def _check_declared_size(version: VersionInfo, entries: Iterable[Entry]) -> None:
    """Raise CopyError if a listing, which a user has made, has more than the size for which room is kept."""
    size = 0
    for count, entry in enumerate(entries):
        size += abs(entry.size)
        if count > version.files or size > version.size:
            raise CopyError(errno.EFBIG, "it is larger than its upload declared")


def _make_read_only(root: str) -> None:
    for entry in Tree(root).walk():
        if entry.kind in (DIRECTORY, FILE):
            os.chmod(f"{root}/{entry.path}", checksums.read_only_mode(entry))  # noqa: PTH101
