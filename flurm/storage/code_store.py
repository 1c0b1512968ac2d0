"""A controller's code snapshots (`protocol.code_snapshots`), in one SQLite database per user: `code/UID.db`.

Chunks are shared only among the snapshots of one user, so an upload reveals nothing about other users' files and never
waits for their transactions. Adding a manifest reserves the space of its chunks, and only reserved chunks are accepted.
Every change is synced before its method returns. Adding a snapshot again replaces its corrupt parts. Damage to the
database itself is a `DamagedStoreError`, which `code_salvage` repairs.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import sqlite3
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Any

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
DAMAGED_INFIX, SCRUBBED_SUFFIX = ".damaged-", ".scrubbed"
SELECT_DATA = "SELECT CAST(ifnull(data, '') AS BLOB) FROM {} WHERE digest = ?"
"""The query for a manifest or a chunk, whose type may be damaged too."""
_NO_DAMAGE = ("BUSY", "LOCKED", "FULL", "CANTOPEN", "NOMEM", "PERM", "PROTOCOL", "IOERR")
"""The errors of SQLite that say nothing about a file's content, except for a failed read."""
_DELETE_ALL = ("DELETE FROM snapshots", "DELETE FROM manifests", "DELETE FROM chunks", "DELETE FROM contents")


class SnapshotMissingError(StorageError):
    """This controller does not have all of a snapshot."""

    def __init__(self, path: Path | None = None) -> None:
        was_damaged = path and any(path.parent.glob(f"{path.stem}{DAMAGED_INFIX}*"))
        super().__init__("the code snapshot is not stored" + (f", and {path} has been damaged" if was_damaged else ""))


class CorruptSnapshotError(StorageError):
    """A stored chunk or manifest does not match its digest."""

    def __init__(self, path: Path, cause: object) -> None:
        super().__init__(f"{path} is corrupt: {cause}")


class DamagedStoreError(CorruptSnapshotError):
    """A user's database cannot be read, or contradicts itself."""


class OtherOwnerError(StorageError):
    """A uid's snapshots belong to another user with that uid."""


class QuotaExceededError(StorageError):
    """A user's snapshots would exceed the quota even without those that can be evicted."""


def owners(state_dir: Path) -> list[int]:
    """Return the users who have stored snapshots."""
    paths = (path for path in (state_dir / DIRECTORY).glob("*") if path.suffix in (".db", SCRUBBED_SUFFIX))
    return sorted({int(path.stem) for path in paths if path.stem.isdecimal()})


def locate(state_dir: Path, uid: int) -> Path:
    """Return a user's database."""
    return state_dir / DIRECTORY / f"{uid}.db"


@contextlib.contextmanager
def open_store(state_dir: Path, uid: int, *, create: bool = False) -> Iterator[CodeStore]:
    """Open a user's snapshots for the current thread. Raises StorageError, also for errors of SQLite in the block."""
    path = locate(state_dir, uid)
    try:
        has_been_whole = path.with_suffix(SCRUBBED_SUFFIX).exists()
        if not (has_been_whole or path.exists()):
            if not create:
                raise SnapshotMissingError
            make_directory(path.parent)
        with locked(path):
            if has_been_whole and not (path.exists() and path.stat().st_size):
                raise DamagedStoreError(path, "it is missing or empty")
            with contextlib.closing(sqlite3.connect(path, timeout=_LOCK_TIMEOUT_S, isolation_level=None)) as database:
                yield CodeStore(database, path)
    except (sqlite3.Error, UnicodeDecodeError) as error:  # SQLite's message may quote a damaged schema.
        name = getattr(error, "sqlite_errorname", "").removeprefix("SQLITE_")
        if not name.startswith(_NO_DAMAGE) or name.endswith(("_READ", "_CORRUPTFS")):
            raise DamagedStoreError(path, error) from error
        raise StorageError(f"cannot use the code snapshots in {path}: {error}") from error
    except OSError as error:
        raise from_os_error("opening", path, error) from error


@contextlib.contextmanager
def locked(path: Path, *, is_exclusive: bool = False) -> Iterator[None]:
    """Keep a database from being replaced, or keep all users out of it. Raises OSError."""
    fd = os.open(path.with_suffix(".lock"), os.O_RDONLY | os.O_CREAT, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX if is_exclusive else fcntl.LOCK_SH)
        yield
    finally:
        os.close(fd)


def read_owner(database: sqlite3.Connection, path: Path) -> str | None:
    """Return the name in the first row of `owner`. The second has its checksum, unless release 0.5.0 wrote it."""
    if not database.execute("SELECT 1 FROM sqlite_master WHERE name = 'owner'").fetchone():
        return None
    match [str(name) for (name,) in database.execute("SELECT name FROM owner ORDER BY id")]:
        case [name, *checksum] if checksum in ([], [_checksum(name)]):
            return name
    raise DamagedStoreError(path, "its owner's name does not match its checksum")


def _checksum(name: str) -> str:
    return f"crc {zlib.crc32(name.encode())}"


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
        return read_owner(self._database, self._path)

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
            execute("REPLACE INTO owner VALUES (0, ?), (1, ?)", (user_name, _checksum(user_name)))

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
            raise SnapshotMissingError(self._path)
        return packed, manifest

    def read_packed_manifest(self, digest: str) -> bytes:
        """Like `read_manifest`, but decode it only if some snapshot is incomplete. Its receiver checks it."""
        row = self._database.execute(SELECT_DATA.format("manifests"), (digest,)).fetchone()
        return self.read_manifest(digest)[0] if row is None or self._awaited() else bytes(row[0])

    def read_chunks(self, digests: Iterable[bytes], *, checks: bool = True) -> Iterator[bytes]:
        """Yield compressed chunks. Raises SnapshotMissingError, or CorruptSnapshotError after discarding one.

        The check takes most of the time, so it is worth leaving to a receiver that makes it anyway.
        """
        for digest in digests:
            row = self._database.execute(SELECT_DATA.format("contents"), (digest,)).fetchone()
            if row is None:
                raise self._explain_absence("contents", "chunks WHERE stored AND", digest)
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
        """Reread all chunks with a pause after each, and return how many of them and of the manifests are corrupt."""
        damaged = 0
        for (digest,) in self._database.execute("SELECT digest FROM snapshots").fetchall():
            try:
                self._load_manifest(digest)
            except CorruptSnapshotError:
                damaged += 1
            except SnapshotMissingError:  # It has been deleted meanwhile.
                continue
        for (digest,) in self._database.execute("SELECT digest FROM chunks WHERE stored").fetchall():
            try:
                next(self.read_chunks([digest]))
            except DamagedStoreError:
                raise
            except CorruptSnapshotError:
                damaged += 1
            except SnapshotMissingError:  # It has been deleted meanwhile.
                continue
            pause()
        return damaged

    def verify(self) -> None:
        """Raise DamagedStoreError unless the database is sound and its tables agree. This judges no content."""
        execute = self._database.execute

        def select(query: str) -> set[Any]:
            return {*execute(query)}

        with self._transaction("DEFERRED"):
            read_owner(self._database, self._path)
            uses, is_counted = Counter[tuple[bytes, int]](), True
            for (digest,) in (listed := select("SELECT digest FROM snapshots WHERE typeof(used_s + size) = 'integer'")):
                try:
                    uses.update(self._load_manifest(digest)[1].chunk_sizes().items())
                except CorruptSnapshotError, SnapshotMissingError:  # Its chunks are unknown until a peer has sent it.
                    is_counted = False
            counts = {(*chunk, count) for chunk, count in uses.items()}
            is_sound = (
                select("PRAGMA integrity_check") == {("ok",)}
                and listed == select("SELECT digest FROM manifests")
                and select("SELECT digest FROM chunks WHERE stored") == select("SELECT digest FROM contents")
                and (not is_counted or counts == select("SELECT digest, size, uses FROM chunks"))
            )
        if not is_sound:
            raise DamagedStoreError(self._path, "its tables contradict each other")

    def list_broken(self, expected: Iterable[str] = ()) -> Iterator[str]:
        """Yield the snapshots that lack chunks or whose manifest is corrupt, and the `expected` ones that are gone."""
        for digest in {*expected, *(digest for (digest,) in self._database.execute("SELECT digest FROM snapshots"))}:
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
            for digest in (expired := self._unused_since(now_s - RETENTION_S)):
                self._delete(digest)
            if expired:
                self._require_chunks(now_s, ())

    def used_bytes(self) -> int:
        """Return what the snapshots count towards the quota: their distinct chunks, uncompressed, and manifests."""
        query = "SELECT total(size + ?) FROM (SELECT size FROM chunks UNION ALL SELECT size FROM snapshots)"
        return int(self._database.execute(query, (ROW_BYTES,)).fetchone()[0])

    def _evict(self, quota_bytes: int, now_s: int, needed: Callable[[], Collection[str]]) -> int:
        """Delete snapshots until the rest fits the quota, if that is possible, and return the bytes still used."""
        if (used := self.used_bytes()) <= quota_bytes:
            return used
        kept = needed()
        for digest in self._unused_since(now_s - GRACE_S):
            if used > quota_bytes and digest not in kept:
                self._delete(digest)
                used = self.used_bytes()
        self._require_chunks(now_s, kept)
        return used

    def _require_chunks(self, now_s: int, kept: Collection[str]) -> None:
        """Undo a deletion that has taken a chunk from a snapshot in use, because its count of uses was damaged."""
        execute = self._database.execute
        recent = [digest for (digest,) in execute("SELECT digest FROM snapshots WHERE used_s >= ?", (now_s - GRACE_S,))]
        left = {digest for (digest,) in execute("SELECT digest FROM chunks")}
        for digest in {*kept, *recent}:
            try:
                chunks = self._load_manifest(digest)[1].chunk_sizes()
            except CorruptSnapshotError, SnapshotMissingError:
                continue
            if not left.issuperset(chunks):
                raise DamagedStoreError(self._path, "a chunk that is in use counts as unused")

    def _explain_absence(self, table: str, listing: str, digest: str | bytes) -> StorageError:
        """Return the error for a row that a table lacks, which is damage if another one lists it."""
        query = f"SELECT 1 FROM {listing} digest = ?1 AND NOT EXISTS (SELECT 1 FROM {table} WHERE digest = ?1)"  # noqa: S608
        if self._database.execute(query, (digest,)).fetchone():
            return DamagedStoreError(self._path, f"a row of its {table} is lost")
        return SnapshotMissingError(self._path)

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
        row = self._database.execute(SELECT_DATA.format("manifests"), (digest,)).fetchone()
        if row is None:
            raise self._explain_absence("manifests", "snapshots WHERE", digest)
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
    def _transaction(self, kind: str = "IMMEDIATE") -> Iterator[None]:
        self._database.execute(f"BEGIN {kind}")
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
