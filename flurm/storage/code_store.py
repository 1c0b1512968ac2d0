"""A controller's code snapshots (`protocol.code_snapshots`), in one SQLite database per user: `code/UID.db`.

Chunks are shared only among the snapshots of one user, so an upload reveals nothing about other users' files and never
waits for their transactions. Adding a manifest reserves the space of its chunks, and only reserved chunks are accepted.
Every change is synced before its method returns. Adding a snapshot again replaces its corrupt parts.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path

from flurm.storage.errors import StorageError, from_os_error
from flurm.storage.files import make_directory
from flurm.util.user_names import describe_conflict, is_same_user
from protocol import code_snapshots as wire
from protocol.code_snapshots import InvalidSnapshotError, Manifest
from protocol.sizes import format_size

DIRECTORY = "code"
ROW_BYTES = 192
"""The quota's charge for a chunk or a snapshot in addition to its size."""
GRACE_S = 600
"""A snapshot that was used this recently is not evicted, because its job may be about to be submitted."""
RETENTION_S = 30 * 86400
RESERVED_DISK_BYTES = 256 << 20
"""The free space that uploads leave for the Raft log."""
_LOCK_TIMEOUT_S = 30
_SCHEMA = """
PRAGMA auto_vacuum = FULL;
PRAGMA journal_mode = WAL;
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS snapshots (digest TEXT PRIMARY KEY, used_s INTEGER, size INTEGER) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS chunks (digest BLOB PRIMARY KEY, size INTEGER, uses INTEGER, stored INTEGER) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS awaited ON chunks (digest) WHERE NOT stored;
CREATE TABLE IF NOT EXISTS manifests (digest TEXT PRIMARY KEY, data BLOB);
CREATE TABLE IF NOT EXISTS contents (digest BLOB PRIMARY KEY, data BLOB);
PRAGMA user_version = 1;
COMMIT;
"""
_DELETE_ALL = ("DELETE FROM snapshots", "DELETE FROM manifests", "DELETE FROM chunks", "DELETE FROM contents")


class SnapshotMissingError(StorageError):
    """This controller does not have all of a snapshot."""

    def __init__(self) -> None:
        super().__init__("the code snapshot is not stored")


class CorruptSnapshotError(StorageError):
    """A stored chunk or manifest does not match its digest."""

    def __init__(self, path: Path, cause: InvalidSnapshotError) -> None:
        super().__init__(f"{path} is corrupt: {cause}")


class OtherOwnerError(StorageError):
    """A uid's snapshots belong to another user with that uid."""


class QuotaExceededError(StorageError):
    """A user's snapshots would exceed the quota even without those that can be evicted."""


def owners(state_dir: Path) -> list[int]:
    """Return the users who have stored snapshots."""
    return sorted(int(path.stem) for path in (state_dir / DIRECTORY).glob("*.db") if path.stem.isdecimal())


@contextlib.contextmanager
def open_store(state_dir: Path, uid: int, *, create: bool = False) -> Iterator[CodeStore]:
    """Open a user's snapshots for the current thread. Raises StorageError, also for errors of SQLite in the block."""
    path = state_dir / DIRECTORY / f"{uid}.db"
    try:
        if not path.exists():
            if not create:
                raise SnapshotMissingError
            make_directory(path.parent)
        with contextlib.closing(sqlite3.connect(path, timeout=_LOCK_TIMEOUT_S, isolation_level=None)) as database:
            yield CodeStore(database, path)
    except sqlite3.Error as error:
        raise StorageError(f"cannot use the code snapshots in {path}: {error}") from error
    except OSError as error:
        raise from_os_error("opening", path, error) from error


class CodeStore:
    """The snapshots of one user. Use `open_store`."""

    def __init__(self, database: sqlite3.Connection, path: Path) -> None:
        self._database, self._path = database, path
        database.execute("PRAGMA synchronous = FULL")
        if not database.execute("PRAGMA user_version").fetchone()[0]:
            _create_tables(database, path)

    @property
    def owner_name(self) -> str | None:
        """The owner's login name (`flurm.util.user_names`), or None if no upload has stated it."""
        if not self._database.execute("SELECT 1 FROM sqlite_master WHERE name = 'owner'").fetchone():
            return None
        return str(self._database.execute("SELECT name FROM owner").fetchone()[0])

    def claim(self, user_name: str, is_in_use: Callable[[], bool]) -> None:
        """Record the owner's name, and delete the snapshots of an earlier user with the same uid.

        Raises OtherOwnerError if jobs still need those.
        """
        if self.owner_name == user_name:
            return
        execute = self._database.execute
        with self._transaction():
            if not is_same_user(user_name, earlier := self.owner_name):
                if is_in_use():
                    where = "in unfinished jobs with code snapshots"
                    raise OtherOwnerError(describe_conflict(int(self._path.stem), user_name, earlier, where))
                for statement in _DELETE_ALL:
                    execute(statement)
            execute("CREATE TABLE IF NOT EXISTS owner (id INTEGER PRIMARY KEY, name TEXT)")
            execute("REPLACE INTO owner VALUES (0, ?)", (user_name,))

    def add_manifest(
        self,
        digest: str,
        packed: bytes,
        manifest: Manifest,
        now_s: int,
        quota_bytes: int = 0,
        needed: Callable[[], Collection[str]] = frozenset,
        *,
        is_strict: bool = True,
    ) -> list[bytes]:
        """Store a manifest, and return the digests of the chunks that are still to be uploaded.

        To stay within `quota_bytes`, unless it is 0, the oldest snapshots that are not `needed` are evicted.
        Raises InvalidSnapshotError, or QuotaExceededError if `is_strict`, and then changes nothing.
        """
        sizes, execute = manifest.chunk_sizes(), self._database.execute
        with self._transaction():
            if not execute("UPDATE snapshots SET used_s = ? WHERE digest = ?", (now_s, digest)).rowcount:
                self._check_free_space(len(packed))
                execute("INSERT INTO snapshots VALUES (?, ?, ?)", (digest, now_s, len(packed)))
                execute("INSERT INTO manifests VALUES (?, ?)", (digest, packed))
                upsert = """INSERT INTO chunks VALUES (?, ?, 1, 0)
                    ON CONFLICT DO UPDATE SET uses = uses + 1 WHERE size = excluded.size"""
                if sizes and self._database.executemany(upsert, sizes.items()).rowcount != len(sizes):
                    raise InvalidSnapshotError("the manifest gives a stored chunk another size")
                if quota_bytes and (used := self._evict(quota_bytes, now_s, needed)) > quota_bytes and is_strict:
                    raise QuotaExceededError(
                        f"your code snapshots would take {format_size(used)}, and the quota is "
                        f"{format_size(quota_bytes)} (sync_quota); it counts those of your unfinished jobs and those "
                        f"of the last {GRACE_S // 60} minutes"
                    )
            execute("UPDATE manifests SET data = ?1 WHERE digest = ?2 AND data IS NOT ?1", (packed, digest))
            awaited = self._awaited()
        return [chunk for chunk in sizes if chunk in awaited]

    def add_chunks(self, packed_chunks: Iterable[bytes]) -> None:
        """Store compressed chunks. Raises InvalidSnapshotError, or SnapshotMissingError if no manifest lists one."""
        rows = []
        for packed in packed_chunks:
            data = wire.decompress(packed, wire.CHUNK_BYTES)
            rows.append((hashlib.sha256(data).digest(), len(data), packed))
        self._check_free_space(sum(len(packed) for *_, packed in rows))
        execute = self._database.execute
        with self._transaction():
            for digest, size, packed in rows:
                if not execute("UPDATE chunks SET stored = 1 WHERE digest = ? AND size = ?", (digest, size)).rowcount:
                    raise SnapshotMissingError
                execute("INSERT OR IGNORE INTO contents VALUES (?, ?)", (digest, packed))

    def read_manifest(self, digest: str) -> tuple[bytes, Manifest]:
        """Return a complete snapshot's manifest, compressed and decoded. Raises SnapshotMissingError."""
        packed, manifest = self._load_manifest(digest)
        if (awaited := self._awaited()) and not awaited.isdisjoint(manifest.chunk_sizes()):
            raise SnapshotMissingError
        return packed, manifest

    def read_packed_manifest(self, digest: str) -> bytes:
        """Like `read_manifest`, but decode it only if some snapshot is incomplete. Its receiver checks it."""
        row = self._database.execute("SELECT data FROM manifests WHERE digest = ?", (digest,)).fetchone()
        return self.read_manifest(digest)[0] if row is None or self._awaited() else bytes(row[0])

    def read_chunks(self, digests: Iterable[bytes], *, checks: bool = True) -> Iterator[bytes]:
        """Yield compressed chunks. Raises SnapshotMissingError, or CorruptSnapshotError after discarding one.

        The check takes most of the time, so it is worth leaving to a receiver that makes it anyway.
        """
        for digest in digests:
            row = self._database.execute("SELECT data FROM contents WHERE digest = ?", (digest,)).fetchone()
            if row is None:
                raise SnapshotMissingError
            try:
                if checks:
                    wire.open_chunk(digest, row[0])
            except InvalidSnapshotError as error:
                with self._transaction():
                    self._database.execute("DELETE FROM contents WHERE digest = ?", (digest,))
                    self._database.execute("UPDATE chunks SET stored = 0 WHERE digest = ?", (digest,))
                raise CorruptSnapshotError(self._path, error) from error
            yield row[0]

    def discard_damaged_chunks(self, pause: Callable[[], None]) -> int:
        """Reread all chunks with a pause after each, and return how many were corrupt."""
        damaged = 0
        for (digest,) in self._database.execute("SELECT digest FROM chunks WHERE stored").fetchall():
            try:
                next(self.read_chunks([digest]))
            except CorruptSnapshotError:
                damaged += 1
            except SnapshotMissingError:  # It has been deleted meanwhile.
                continue
            pause()
        return damaged

    def list_broken(self) -> Iterator[str]:
        """Yield the snapshots that lack chunks or whose manifest is corrupt."""
        for (digest,) in self._database.execute("SELECT digest FROM snapshots").fetchall():
            try:
                self.read_manifest(digest)
            except SnapshotMissingError, CorruptSnapshotError:
                yield digest

    def mark_used(self, digests: Iterable[str], now_s: int) -> None:
        """Restart the retention period of snapshots."""
        with self._transaction():
            rows = ((now_s, digest) for digest in digests)
            self._database.executemany("UPDATE snapshots SET used_s = ? WHERE digest = ?", rows)

    def delete_expired(self, now_s: int) -> None:
        """Delete the snapshots that have not been used for `RETENTION_S`."""
        with self._transaction():
            for digest in self._unused_since(now_s - RETENTION_S):
                self._delete(digest)

    def used_bytes(self) -> int:
        """Return what the snapshots count towards the quota: their distinct chunks, uncompressed, and manifests."""
        query = "SELECT total(size + ?) FROM (SELECT size FROM chunks UNION ALL SELECT size FROM snapshots)"
        return int(self._database.execute(query, (ROW_BYTES,)).fetchone()[0])

    def _evict(self, quota_bytes: int, now_s: int, needed: Callable[[], Collection[str]]) -> int:
        """Delete snapshots until the rest fits the quota, if that is possible, and return the bytes still used."""
        used = self.used_bytes()
        kept = needed() if used > quota_bytes else ()
        for digest in self._unused_since(now_s - GRACE_S):
            if used > quota_bytes and digest not in kept:
                self._delete(digest)
                used = self.used_bytes()
        return used

    def _delete(self, digest: str) -> None:
        execute = self._database.execute
        try:
            self._count_uses(digest, -1)
        except CorruptSnapshotError:  # Its chunks are unknown, so count the uses of all chunks again.
            execute("UPDATE chunks SET uses = 0")
            for (other,) in execute("SELECT digest FROM snapshots").fetchall():
                try:
                    self._count_uses(other, 1)
                except CorruptSnapshotError:
                    self._delete_manifest(other)
        self._delete_manifest(digest)
        execute("DELETE FROM contents WHERE digest IN (SELECT digest FROM chunks WHERE uses = 0)")
        execute("DELETE FROM chunks WHERE uses = 0")

    def _count_uses(self, digest: str, change: int) -> None:
        with contextlib.suppress(SnapshotMissingError):  # It was deleted along with another corrupt one.
            rows = ((change, chunk) for chunk in self._load_manifest(digest)[1].chunk_sizes())
            self._database.executemany("UPDATE chunks SET uses = uses + ? WHERE digest = ?", rows)

    def _delete_manifest(self, digest: str) -> None:
        self._database.execute("DELETE FROM manifests WHERE digest = ?", (digest,))
        self._database.execute("DELETE FROM snapshots WHERE digest = ?", (digest,))

    def _load_manifest(self, digest: str) -> tuple[bytes, Manifest]:
        row = self._database.execute("SELECT data FROM manifests WHERE digest = ?", (digest,)).fetchone()
        if row is None:
            raise SnapshotMissingError
        try:
            return row[0], wire.decode_manifest(digest, row[0])
        except InvalidSnapshotError as error:
            raise CorruptSnapshotError(self._path, error) from error

    def _unused_since(self, time_s: int) -> list[str]:
        rows = self._database.execute("SELECT digest FROM snapshots WHERE used_s < ? ORDER BY used_s", (time_s,))
        return [digest for (digest,) in rows]

    def _awaited(self) -> set[bytes]:
        return {digest for (digest,) in self._database.execute("SELECT digest FROM chunks WHERE NOT stored")}

    def _check_free_space(self, size: int) -> None:
        if shutil.disk_usage(self._path.parent).free < RESERVED_DISK_BYTES + 2 * size:
            raise StorageError(f"the disk of {self._path.parent} has too little free space for code snapshots")

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        self._database.execute("BEGIN IMMEDIATE")
        with self._database:
            yield


def _create_tables(database: sqlite3.Connection, path: Path) -> None:
    """Create the schema under a lock, because SQLite does not wait for other connections to change its journal mode."""
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        if not database.execute("PRAGMA user_version").fetchone()[0]:
            database.executescript(_SCHEMA)
            os.fsync(directory)
    finally:
        os.close(directory)
