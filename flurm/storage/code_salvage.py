"""Replacing a damaged database of code snapshots (`code_store`) by one with all that can still be read from it.

Manifests and chunks are named by their content, so whatever is salvaged is right. The damaged file stays as
`code/UID.damaged-TIME` for as long as a snapshot would.
"""

import contextlib
import hashlib
import shutil
import sqlite3
import time
from collections.abc import Iterable, Iterator
from itertools import batched
from pathlib import Path

from flurm.storage import code_store
from flurm.storage.code_store import CodeStore, DamagedStoreError, open_store
from flurm.storage.errors import from_os_error
from flurm.util.disk_sync import sync_directory
from protocol import code_snapshots as wire

_CHUNKS_PER_TRANSACTION = 32
_READ_ERRORS = (sqlite3.Error, ValueError, MemoryError)


def rebuild_if_damaged(state_dir: Path, uid: int) -> set[str] | None:
    """Return the snapshots that a damaged store has listed, or None if it is sound. Raises StorageError."""
    with contextlib.suppress(DamagedStoreError), open_store(state_dir, uid) as store:
        store.verify()
        return None
    path = code_store.locate(state_dir, uid)
    staging = path.with_suffix(".new")
    try:
        with code_store.locked(path, is_exclusive=True):
            shutil.rmtree(staging, ignore_errors=True)
            staging.mkdir(0o700)
            with open_store(staging, uid, create=True) as store:
                listed = _salvage(path, store)
            kept = f"{uid}{code_store.DAMAGED_INFIX}{time.time_ns()}"
            for suffix in ("", "-wal", "-shm"):
                with contextlib.suppress(FileNotFoundError):
                    path.with_name(path.name + suffix).rename(path.with_name(kept + suffix))
            path.with_name(kept).touch()
            code_store.locate(staging, uid).rename(path)
            sync_directory(path.parent)
            shutil.rmtree(staging)
    except OSError as error:
        raise from_os_error("rebuilding", path, error) from error
    return listed


def delete_expired(state_dir: Path) -> None:
    """Delete the damaged files that were set aside long ago. Raises OSError."""
    for path in (state_dir / code_store.DIRECTORY).glob(f"*{code_store.DAMAGED_INFIX}*"):
        if time.time() - path.stat().st_mtime > code_store.RETENTION_S:
            path.unlink()


def _salvage(path: Path, store: CodeStore) -> set[str]:
    try:
        database = sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)
    except sqlite3.Error:
        return set()
    with contextlib.closing(database):
        with contextlib.suppress(*_READ_ERRORS):
            database.execute("PRAGMA writable_schema = ON")  # It then reads a file that is shorter than it should be.
        with contextlib.suppress(DamagedStoreError, *_READ_ERRORS):
            if name := code_store.read_owner(database, path):
                store.claim(name, lambda: False)
        listed = {digest.decode(errors="replace") for digest in _scan(database, "snapshots", "digest", "digest")}
        missing: set[bytes] = set()
        for packed in _find(database, "manifests", listed):
            with contextlib.suppress(wire.InvalidSnapshotError):
                digest = hashlib.sha256(wire.decompress(packed, wire.MAX_MANIFEST_BYTES)).hexdigest()
                manifest = wire.decode_manifest(digest, packed)
                missing.update(store.add_manifest(digest, packed, manifest, int(time.time())))
        for chunks in batched(_find_chunks(database, missing), _CHUNKS_PER_TRANSACTION, strict=False):
            store.add_chunks(chunks)
        return listed


def _find_chunks(database: sqlite3.Connection, missing: set[bytes]) -> Iterator[bytes]:
    for packed in _find(database, "contents", [*missing]):
        with contextlib.suppress(wire.InvalidSnapshotError):
            if (digest := hashlib.sha256(wire.decompress(packed, wire.CHUNK_BYTES)).digest()) in missing:
                missing.remove(digest)
                yield packed
        if not missing:
            return


def _find(database: sqlite3.Connection, table: str, digests: Iterable[str | bytes]) -> Iterator[bytes]:
    """Yield the data that a table's index has for some digests, and then all that the table itself has."""
    for digest in digests:
        with contextlib.suppress(*_READ_ERRORS):
            yield from (data for (data,) in database.execute(code_store.SELECT_DATA.format(table), (digest,)))
    yield from _scan(database, table, "data", "rowid")


def _scan(database: sqlite3.Connection, table: str, column: str, key: str) -> Iterator[bytes]:
    """Yield a column from the start of a table, and from its end if damage stops that."""
    for order in ("ASC", "DESC"):
        query = f"SELECT CAST(ifnull({column}, '') AS BLOB) FROM {table} ORDER BY {key} {order}"  # noqa: S608
        with contextlib.suppress(*_READ_ERRORS):
            yield from (value for (value,) in database.execute(query))
            return
