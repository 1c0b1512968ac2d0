"""The books: an outbox, and the database that takes from it. Whoever reads has it take what waits first."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

import msgspec
import structlog

from flurm.accounting.errors import Away
from flurm.accounting.outbox import Outbox, Stretch
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, sync_directory, write_atomically
from flurm.storage.placing import RESTORED_HISTORY

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database

__all__ = ["DIRECTORY", "Books", "sqlite_file"]

PATIENCE_S = 30
STUCK_S = 2.0
STALL_TIMEOUT_S = 10.0
PROBE_INTERVAL_S = 5.0
DIRECTORY = "accounting"

log = structlog.get_logger(__name__)


def sqlite_file(state_dir: Path, url: str | None) -> Path | None:
    """Return the file that holds the history, or None if a database server does."""
    if url is None:
        return state_dir / DIRECTORY / "history.db"
    if not url.startswith("sqlite"):
        return None
    from flurm.accounting.history.database import engine_of

    return Path(engine_of(url).url.database or "")


class Books:
    """In `accounting` of a state directory, but for a database with a `url`. For many threads; all raises Away."""

    def __init__(self, state_dir: Path, url: str | None = None, cluster: str = "") -> None:
        self.directory, self.url = state_dir / DIRECTORY, url
        self.outbox = Outbox(self.directory / "waiting", cluster)
        self.bring: Callable[[Database, int, int], None] = lambda database, after, upto: None
        """Gets what the database has missed of the log, behind one entry up to another."""
        self.check: Callable[[], object] = lambda: None
        """Comes before each writing. Raises Away where the database must not be written to."""
        self.has_gap = self.is_closed = False
        self._restored = state_dir / RESTORED_HISTORY
        self._may_be_restored = True
        self._cluster = cluster
        self._restoring: str | None = None
        """What is being done because of a backup."""
        self._trying_since_s: float | None = None
        """Since when reports are being written, or fail to be."""
        self._database: Database | None = None
        self._turn = threading.RLock()
        self._busy_since_s: float | None = None
        """When the thread that holds the lock began its latest operation."""
        self._failure: str | None = None
        self._probe_at_s = 0.0
        self._rebuild_marker = self.directory / "rebuild"
        self._must_set_aside = self.is_rebuilding = any(self.directory.glob(self._rebuild_marker.name))
        """A rebuild first sets the old store aside, and lasts until the new one has been filled."""

    @property
    def is_open(self) -> bool:
        """Whether the database has been needed."""
        return self._database is not None

    @property
    def is_restored(self) -> bool:
        """Whether the state is out of a backup, and `settle_restore` is still to come."""
        return self._may_be_restored and self._restored.is_dir()

    @property
    def long_work(self) -> str | None:
        """The work, of any length, for which everybody has to wait now."""
        return self._restoring or (
            "the accounting history is being copied from another controller" if self.has_gap else None
        )

    @property
    def fault(self) -> str | None:
        """The reason why the store cannot answer queries, or None. Reading it never blocks."""
        database = self._database
        if failure := (database and database.corruption) or self._failure:
            return failure
        if self._is_busy_for(STALL_TIMEOUT_S):
            return self.long_work or "the accounting database does not respond: it may be locked, or its disk frozen"
        return None

    @property
    def is_responsive(self) -> bool:
        """Whether a query can be expected to start promptly and succeed."""
        return not (self.fault or self._is_busy_for(STUCK_S))

    def _is_busy_for(self, duration_s: float) -> bool:
        since_s = self._busy_since_s
        return since_s is not None and time.monotonic() - since_s >= duration_s

    @contextmanager
    def _alone(self) -> Iterator[None]:
        if self.is_closed or not self._turn.acquire(timeout=PATIENCE_S):
            raise Away(
                self.long_work
                or "the accounting database is busy: it may be locked by another process, or unresponsive"
            )
        is_outermost, self._busy_since_s = self._busy_since_s is None, time.monotonic()
        try:
            yield
        except (Away, OSError, StorageError) as error:
            self._failure = str(error)
            if isinstance(error, Away):
                raise
            raise Away(str(error)) from error
        finally:
            if is_outermost:
                self._busy_since_s = None
            self._turn.release()

    def position(self) -> int:
        """Return the log index up to which the database is complete. Raises Away if its rows cannot be trusted."""
        from flurm.accounting.history.taking import position_of

        if self._must_set_aside:
            return 0
        database = self.database()
        if database.corruption:
            raise Away(database.corruption)
        return position_of(database, self._cluster)

    def probe(self) -> None:
        """Test the store if that is due, so that `fault` stays accurate while nothing is written. Raises Away."""
        if self.fault or (self.is_open and time.monotonic() >= self._probe_at_s):
            self._probe_at_s = time.monotonic() + PROBE_INTERVAL_S
            with self._alone():
                if self._failure and not self.take():
                    self.database().see_to_tables()  # the database may have been recreated
                self.position()
                self._failure = None

    def request_rebuild(self) -> None:
        """Have the next write set the SQLite store aside and fill a new one. Raises StorageError."""
        try:
            make_directory(self.directory)
            write_atomically(self._rebuild_marker, [])
        finally:  # without the marker, the request holds until the next restart
            self._must_set_aside = self.is_rebuilding = True
            self.outbox.request_gap_check()

    def _set_store_aside(self) -> None:
        if (file := sqlite_file(self.directory.parent, self.url)) is not None:
            database, self._database, file = self._database, None, file.resolve()
            if database is not None:
                database.close()
            target = file.with_name(f"{file.name}.replaced-{time.time_ns()}")
            for suffix in ("", "-wal", "-shm"):
                with suppress(FileNotFoundError):
                    Path(f"{file}{suffix}").rename(f"{target}{suffix}")
            # A faulty release may be repaired again and again. Only the first and the latest store are kept.
            for old in sorted(file.parent.glob(f"{file.name}.replaced-*[0-9]"))[1:-1]:
                for suffix in ("", "-wal", "-shm"):
                    Path(f"{old}{suffix}").unlink(missing_ok=True)
            sync_directory(file.parent)
            log.warning("rebuilding the accounting history from other controllers", old_store=str(target))
        self._rebuild_marker.unlink(missing_ok=True)
        self._must_set_aside, self._failure = False, None
        self.outbox.request_gap_check()
        self.outbox.close()

    def database(self) -> Database:
        """As it is."""
        if self._database is None:
            with self._alone():
                self._database = self._database or self._opened()
        return self._database

    def _opened(self) -> Database:
        from flurm.accounting.history.database import Database

        database = Database(self.url or f"sqlite:///{quote(str(make_directory(self.directory)))}/history.db")
        if files := sorted(self._restored.glob("*")):
            self._read_in(database, files)
        return database

    def _read_in(self, database: Database, files: list[Path]) -> None:
        from flurm.accounting.history import pages
        from flurm.accounting.history.taking import position_of

        is_empty = not position_of(database, self._cluster)
        try:
            for done, file in enumerate(files):
                self._restoring = (
                    f"the accounting history is being restored from the backup ({100 * done // len(files)} % so far)"
                )
                page = msgspec.msgpack.decode(file.read_bytes(), type=pages.Page)
                pages.load(
                    database, page if is_empty else pages.without_what_is_outdated(database, page), is_all=is_empty
                )
                file.unlink()
        finally:
            self._restoring = None
        log.info("accounting history restored from the backup")

    def current(self) -> Database:
        """With all that has been reported by now."""
        last = self.outbox.close()
        while True:
            with self._alone():  # a rebuild must not swap in an empty store between these two steps
                if not 0 < self.take() < last:
                    return self.database()

    def at_hand(self) -> Database:
        """`current`, but as it is where reports are stuck."""
        since_s = self._trying_since_s
        return self.current() if since_s is None or time.monotonic() - since_s < STUCK_S else self.database()

    def take(self) -> int:
        """Have the database take a lot from the outbox; returns the number of its last stretch, 0 where none waits."""
        with self._alone():
            if self._must_set_aside:
                self._set_store_aside()
            lot = self.outbox.oldest()
            if lot:
                self.write(lot.values())
                self._failure, self.is_rebuilding = None, self._must_set_aside
            for number in lot:
                self.outbox.taken(number)
            return max(lot, default=0)

    def expect_another_log(self) -> None:
        """The log is gone, and the one that comes may be of a restored backup. Raises StorageError."""
        if self.directory.is_dir():
            make_directory(self._restored)

    def settle_restore(self, take_census: Callable[[Database], None]) -> None:
        """Once after a backup was restored: the history may have jobs that the cluster will never report the end of."""
        if self.is_restored:
            with self._alone():
                database = self.current()
                self._restoring = "the restored accounting history is being reconciled with the cluster's current jobs"
                try:
                    take_census(database)
                finally:
                    self._restoring = None
                self._restored.rmdir()
        self._may_be_restored = False

    def write(self, stretches: Iterable[Stretch]) -> None:
        """What the database cannot hold is put aside, and keeps nothing else out."""
        self.check()
        if self._trying_since_s is None:
            self._trying_since_s = time.monotonic()
        else:
            self.database().see_to_tables()  # it may have been made anew
        self.write_batches(list(stretches))
        self.has_gap, self._trying_since_s = False, None

    def write_batches(self, batches: list[Stretch]) -> None:
        """Write batches as a part of `write`. `bring` calls this with the records that it has recovered."""
        from flurm.accounting.history.taking import take

        def bring(after: int, upto: int) -> None:
            self.has_gap = True
            self.bring(self.database(), after, upto)

        take(self.database(), batches, bring, self._put_aside)

    def _put_aside(self, name: str, content: bytes, reason: str) -> None:
        write_atomically(file := make_directory(self.directory / "refused") / name, [content])
        log.error("accounting database rejected a record; saving it to a file", kept_in=str(file), reason=reason)

    def add_up(self, now_s: int) -> bool:
        """Some of the usage that is due; False where none is."""
        from flurm.accounting.history import rollup

        return rollup.go_on(self.current(), now_s)

    def purge(self, ages: Mapping[str, int], archive_dir: str | None, now_s: int, clusters: Iterable[str] = ()) -> bool:
        """One lot; False where nothing is too old."""
        from flurm.accounting.history import purge

        try:
            return purge.go_on(
                self.current(), ages, Path(archive_dir or self.directory / "archive"), now_s, [*clusters]
            )
        except StorageError as error:
            raise Away(f"cannot archive old accounting records, so they are not purged: {error}") from error

    def pages(self) -> Iterator[bytes]:
        """All of the history, for a backup; nothing of a database that has backups of its own."""
        if self.url is None:
            from flurm.accounting.history import pages

            yield from pages.every(self.current())

    def close(self) -> None:
        """Let go of the database. Raises nothing."""
        self.is_closed = True
        if self._database is not None:
            self._database.close()
