"""The record of the files that `flurm cp` has written on this computer, which tells an earlier fetch from an edit.

If the record is lost or cannot be used, a fetched file counts as edited, so nothing is overwritten by mistake.
"""

import hashlib
import os
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any

from flurm.trees.listing import LINKED, Entry

MAX_FILES, MAX_UNSAVED, ROWS_PER_QUERY = 1_000_000, 10_000, 100
_SCHEMA = "CREATE TABLE IF NOT EXISTS files (path BLOB UNIQUE, stamp TEXT)"


def stamp_of(status: os.stat_result) -> str:
    """Return what changes when a file is edited."""
    return f"{status.st_size} {status.st_mtime_ns}"


def origin_of(entry: Entry) -> str:
    """Return what identifies the content of a job's file, or "" if nothing does."""
    if entry.is_marked(LINKED) or not (entry.blobs or entry.ctime_ns):
        return ""
    identity = entry.mode, entry.version, [*entry.blobs], entry.offset
    return hashlib.blake2b(repr(identity).encode(), digest_size=12).hexdigest()


def default_path() -> Path:
    """Return the user's record."""
    state_home = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    return Path(os.path.expanduser(state_home), "flurm-cp", "fetched.db")  # noqa: PTH111


class FetchedFiles:
    """The stamps of the last `MAX_FILES` fetched files, by their absolute paths."""

    def __init__(self, path: Path, log: Callable[[str], None]) -> None:
        """Prepare to use the database at `path`. `log` is told once if that fails."""
        self._path, self._log, self._has_failed = path, log, False
        self._database: sqlite3.Connection | None = None
        self._unsaved: dict[bytes, str] = {}
        self._loaded: dict[bytes, str] = {}
        """The rows that follow the last path that was looked up, since files come in about that order."""

    def find(self, path: str) -> tuple[str, str]:
        """Return the stamp and the origin with which a file was last fetched, or empty strings."""
        key = os.fsencode(path)
        if key not in self._unsaved and key not in self._loaded:
            query = "SELECT path, stamp FROM files WHERE path >= ? ORDER BY path LIMIT ?", (key, ROWS_PER_QUERY)
            self._loaded = dict(self._use(lambda database: database.execute(*query).fetchall()) or ())
        text = self._unsaved.get(key) or str(self._loaded.get(key, ""))
        stamp, _, origin = text.partition("/")
        return stamp, origin

    def add(self, path: str, status: os.stat_result, origin: str) -> None:
        """Note that a file has been fetched."""
        self._unsaved[os.fsencode(path)] = f"{stamp_of(status)}/{origin}"
        if len(self._unsaved) >= MAX_UNSAVED:
            self._use(self._save)
            self._unsaved, self._loaded = {}, {}

    def close(self) -> None:
        """Save the record."""
        if self._unsaved:
            self._use(self._save)
        if self._database is not None:
            self._database.close()

    def _save(self, database: sqlite3.Connection) -> None:
        with database:
            database.executemany("INSERT OR REPLACE INTO files VALUES (?, ?)", self._unsaved.items())
            database.execute("DELETE FROM files WHERE rowid <= (SELECT max(rowid) FROM files) - ?", (MAX_FILES,))

    def _use(self, work: Callable[[sqlite3.Connection], Any]) -> Any:
        if self._has_failed:
            return None
        try:
            if self._database is None:
                self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
                self._database = sqlite3.connect(self._path)
                self._database.execute(_SCHEMA)
            return work(self._database)
        except (OSError, sqlite3.Error) as error:
            self._has_failed = True
            self._log(f"cannot use {self._path}, so fetching a file again may need --force: {error}")
            return None
