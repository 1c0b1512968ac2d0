"""The accounting store: a history database and the outbox of events that are queued for it.

Readers flush the outbox first, so a query sees every event recorded before it.
"""

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import wait
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

import msgspec
import structlog

from flurm.accounting.errors import AccountingUnavailableError, CorruptHistoryError
from flurm.accounting.outbox import EventBatch, Outbox
from flurm.storage.errors import StorageError
from flurm.storage.files import link_or_copy, make_directory, write_atomically
from flurm.storage.install_state import RESTORED_HISTORY
from flurm.util.disk_sync import sync_directory
from flurm.util.threads import run_in_thread

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database


LOCK_TIMEOUT_S = 30
STUCK_S = 2.0
STALL_TIMEOUT_S = 10.0
PROBE_INTERVAL_S = 5.0
GAP_WAIT_S, GAP_POLL_S = 5.0, 0.1
DIRECTORY = "accounting"

log = structlog.get_logger(__name__)


def sqlite_file(state_dir: Path, url: str | None) -> Path | None:
    """Return the accounting database's SQLite file, or None if `url` names a database server."""
    if url is None:
        return state_dir / DIRECTORY / "history.db"
    if not url.startswith("sqlite"):
        return None
    from flurm.accounting.history.database import create_engine

    return Path(create_engine(url).url.database or "")


class AccountingStore:
    """The database of job and usage history, and its queue of unwritten accounting events.

    Both live under `accounting` in the state directory, unless `url` names another database. Thread-safe. Methods raise
    `AccountingUnavailableError` if the database cannot be used.
    """

    def __init__(self, state_dir: Path, url: str | None = None, cluster: str = "") -> None:
        """Open the queue of accounting events under `state_dir`. The database opens on first use.

        `url` selects a database other than the built-in SQLite file. `cluster` names the cluster whose Raft log
        supplies the events.
        """
        self.directory, self.url = state_dir / DIRECTORY, url
        self.outbox = Outbox(self.directory / "waiting", cluster)
        self.fill_gap: Callable[[Database, int, int], None] = lambda database, after, upto: None
        """Callback that recovers the events of log entries `(after, upto]` that the database has missed."""
        self.check_writable: Callable[[], object] = lambda: None
        """Callback run before each write. It raises `AccountingUnavailableError` to forbid the write."""
        self.has_peers: Callable[[], bool] = lambda: False
        """Callback that returns whether there are other controllers from which a gap may be filled."""
        self.write_elsewhere: Callable[[str, int, list[EventBatch]], bool] = lambda url, opening, batches: False
        """Callback that may have another process write batches, and returns whether they are certainly stored."""
        self._openings = 0
        self.is_closed = False
        self._gap_since_s: float | None = None
        self._corruption_on_open: str | None = None
        self._restore_dir = state_dir / RESTORED_HISTORY
        self._may_be_restored = True
        self._cluster = cluster
        self._restore_status: str | None = None
        """A description of the backup restore step in progress, if any."""
        self._writing_since_s: float | None = None
        """When the current write, or the current series of failed writes, began."""
        self._database: Database | None = None
        self._lock = threading.RLock()
        self._busy_since_s: float | None = None
        """When the thread that holds the lock began its latest operation."""
        self._failure: str | None = None
        self._probe_at_s = 0.0
        self._rebuild_marker = self.directory / "rebuild"
        self._must_set_aside = self.is_rebuilding = any(self.directory.glob(self._rebuild_marker.name))
        """A rebuild first sets the old store aside, and lasts until the new one has been filled."""

    @property
    def is_open(self) -> bool:
        """Whether the database has been opened, which happens on first use."""
        return self._database is not None

    @property
    def is_restored(self) -> bool:
        """Whether the state was restored from a backup and `reconcile_after_restore` has yet to run."""
        return self._may_be_restored and self._restore_dir.is_dir()

    @property
    def blocking_operation(self) -> str | None:
        """A description of the long-running restore or copy that blocks the store, or None."""
        if self._restore_status or not self.has_gap:
            return self._restore_status
        if self.has_peers():
            return "missing accounting history is being recovered from other controllers or the current jobs"
        return "the accounting history lacks some records, and is being reconciled with the cluster's current jobs"

    @property
    def has_gap(self) -> bool:
        """Whether the database has missed Raft log entries whose events have not been recovered yet."""
        return self._gap_since_s is not None

    @property
    def corruption(self) -> str | None:
        """The damage that SQLite has reported, unless the database is about to be replaced."""
        if self._must_set_aside:
            return None
        database = self._database
        return database.corruption if database else self._corruption_on_open

    def check_integrity(self) -> None:
        """Look for `corruption` in the whole database, if it is open. This can take minutes."""
        if (database := self._database) is not None and not self.is_rebuilding:
            database.check_integrity()

    @property
    def fault(self) -> str | None:
        """The reason why the store cannot answer queries, or None. Reading it never blocks."""
        database = self._database
        if failure := (database and database.corruption) or self._failure:
            return failure
        if self._is_busy_for(STALL_TIMEOUT_S):
            return (
                self.blocking_operation
                or "the accounting database does not respond: it may be locked, or its disk frozen"
            )
        return None

    @property
    def is_responsive(self) -> bool:
        """Whether a query can be expected to start promptly and succeed."""
        return not (self.fault or self._is_busy_for(STUCK_S))

    def _is_busy_for(self, duration_s: float) -> bool:
        """Return whether the current operation under the store's lock has lasted at least `duration_s`."""
        since_s = self._busy_since_s
        return since_s is not None and time.monotonic() - since_s >= duration_s

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold the store's lock, recording storage errors and raising them as `AccountingUnavailableError`."""
        if self.is_closed or not self._lock.acquire(timeout=LOCK_TIMEOUT_S):
            raise AccountingUnavailableError(
                self.blocking_operation
                or "the accounting database is busy: it may be locked by another process, or unresponsive"
            )
        is_outermost, self._busy_since_s = self._busy_since_s is None, time.monotonic()
        try:
            yield
        except (AccountingUnavailableError, OSError, StorageError) as error:
            self._failure = str(error)
            if isinstance(error, AccountingUnavailableError):
                raise
            raise AccountingUnavailableError(str(error)) from error
        finally:
            if is_outermost:
                self._busy_since_s = None
            self._lock.release()

    def position(self) -> int:
        """Return the Raft log index up to which the accounting database is complete.

        Raises `AccountingUnavailableError` if its rows cannot be trusted.
        """
        from flurm.accounting.history.log_ingest import applied_index

        if self._must_set_aside:
            return 0
        database = self.database()
        if database.corruption:
            raise AccountingUnavailableError(database.corruption)
        return applied_index(database, self._cluster)

    def probe(self) -> None:
        """Test the database if that is due, so that a failure or recovery is noticed even without writes."""
        if self.fault or (self.is_open and time.monotonic() >= self._probe_at_s):
            self._probe_at_s = time.monotonic() + PROBE_INTERVAL_S
            with self._locked():
                if self._failure and not self.flush_oldest():
                    self.database().ensure_schema()  # the database may have been recreated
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
        """Close the SQLite database and rename its files, so that a rebuild starts with an empty one."""
        if (file := sqlite_file(self.directory.parent, self.url)) is not None:
            database, self._database, file = self._database, None, file.resolve()
            if database is not None:
                database.close()
            target = file.with_name(f"{file.name}.replaced-{time.time_ns()}")
            # Renaming the files one by one would let a crash separate the database from its write-ahead log.
            for suffix in ("-wal", "") if file.exists() else ():
                if Path(f"{file}{suffix}").exists():
                    link_or_copy(Path(f"{file}{suffix}"), Path(f"{target}{suffix}"))
            sync_directory(file.parent)
            for suffix in ("", "-wal", "-shm"):
                Path(f"{file}{suffix}").unlink(missing_ok=True)
            # A faulty release may be repaired again and again. Only the first and the latest store are kept.
            for old in sorted(file.parent.glob(f"{file.name}.replaced-*[0-9]"))[1:-1]:
                for suffix in ("", "-wal", "-shm"):
                    Path(f"{old}{suffix}").unlink(missing_ok=True)
            sync_directory(file.parent)
            log.warning("rebuilding the accounting history from other controllers", old_store=str(target))
        self._rebuild_marker.unlink(missing_ok=True)
        self._corruption_on_open = None
        self._must_set_aside, self._failure = False, None
        self.outbox.request_gap_check()
        self.outbox.seal_batch()

    def database(self) -> Database:
        """Return the database, opening it if necessary, without flushing queued events."""
        if self._database is None:
            with self._locked():
                if self._must_set_aside:
                    self._set_store_aside()
                try:
                    self._database = self._database or self._open_database()
                except CorruptHistoryError as error:
                    self._corruption_on_open = str(error)
                    raise
        return self._database

    def _open_database(self) -> Database:
        """Open the database and load any chunks of job history that a backup restore left on disk."""
        from flurm.accounting.history.database import Database

        if self.url is None:
            make_directory(self.directory)
        self._openings += 1
        database = Database(self._database_url, create=not self._cluster)  # only flurmdbd's store belongs to no cluster
        if files := sorted(self._restore_dir.glob("*")):
            self._load_backup_pages(database, files)
        return database

    @property
    def _database_url(self) -> str:
        """The URL of the configured or built-in database."""
        return self.url or f"sqlite:///{quote(str(self.directory))}/history.db"

    def _load_backup_pages(self, database: Database, files: list[Path]) -> None:
        """Load a restored backup's chunks of table rows into the database, deleting each loaded file."""
        from flurm.accounting.history import pages
        from flurm.accounting.history.log_ingest import applied_index

        is_empty = not applied_index(database, self._cluster)
        try:
            for done, file in enumerate(files):
                self._restore_status = (
                    f"the accounting history is being restored from the backup ({100 * done // len(files)} % so far)"
                )
                page = msgspec.msgpack.decode(file.read_bytes(), type=pages.Page)
                pages.load_page(
                    database, page if is_empty else pages.drop_outdated_rows(database, page), is_full_copy=is_empty
                )
                file.unlink()
        finally:
            self._restore_status = None
        log.info("accounting history restored from the backup")

    def flushed_database(self) -> Database:
        """Write all events queued so far and return the database."""
        last = self.outbox.seal_batch()
        while True:
            with self._locked():  # a rebuild must not swap in an empty store between these two steps
                if not 0 < self.flush_oldest() < last:
                    return self.database()

    def database_despite_gap(self) -> Database:
        """Return the flushed database, or the database as it is once filling a gap has taken GAP_WAIT_S.

        Reconciling the history with a large queue takes minutes. It is one transaction, so it does not disturb readers.
        """
        flush = None
        while (since_s := self._gap_since_s) is None or self._failure or time.monotonic() - since_s < GAP_WAIT_S:
            flush = flush or run_in_thread("writes the accounting history", self.flushed_database)
            if wait([flush], GAP_POLL_S).done:
                return flush.result()
        return self.database()

    def best_effort_database(self) -> Database:
        """Return the database, flushing queued events first unless writes are stuck."""
        since_s = self._writing_since_s
        return self.flushed_database() if since_s is None or time.monotonic() - since_s < STUCK_S else self.database()

    def flush_oldest(self) -> int:
        """Write the oldest queued batches of events to the database and remove them from the queue.

        Return the sequence number of the last batch written, or 0 if none was queued.
        """
        with self._locked():
            if self._must_set_aside:
                self._set_store_aside()
            batches = self.outbox.oldest_batches()
            if batches:
                self.write(batches.values())
                self._failure, self.is_rebuilding = None, self._must_set_aside
            for number in batches:
                self.outbox.mark_delivered(number)
            return max(batches, default=0)

    def mark_log_replaced(self) -> None:
        """Schedule a reconciliation of the accounting database with the cluster's current jobs.

        Call this when the Raft log is gone, because its replacement may come from a backup. Raises StorageError.
        """
        if self.directory.is_dir():
            make_directory(self._restore_dir)

    def reconcile_after_restore(self, resync: Callable[[Database], None]) -> None:
        """Call `resync` on the database once after a backup restore.

        The restored history may contain jobs whose end the cluster will never report.
        """
        if self.is_restored:
            with self._locked():
                database = self.flushed_database()
                self._restore_status = (
                    "the restored accounting history is being reconciled with the cluster's current jobs"
                )
                try:
                    resync(database)
                finally:
                    self._restore_status = None
                self._restore_dir.rmdir()
        self._may_be_restored = False

    def write(self, batches: Iterable[EventBatch]) -> None:
        """Write event batches to the database. Rejected events are saved to files and do not block the rest."""
        self.check_writable()
        batches, is_stored = list(batches), False
        if self._writing_since_s is None:
            self._writing_since_s = time.monotonic()
            is_stored = not self.database().corruption and self.write_elsewhere(
                self._database_url, self._openings, batches
            )
        else:
            self.database().ensure_schema()  # the database may have been recreated
        if not is_stored:
            self.write_batches(batches)
        self._gap_since_s = self._writing_since_s = None

    def write_batches(self, batches: list[EventBatch]) -> None:
        """Insert event batches into the database, first recovering any Raft log entries that it missed.

        This is the inner part of `write`. The `fill_gap` callback calls it with the events that it has recovered.
        """
        from flurm.accounting.history.log_ingest import ingest_batches

        def fill_gap(after: int, upto: int) -> None:
            """Note that the database missed Raft log entries `(after, upto]`, and recover their events."""
            self._gap_since_s = self._gap_since_s or time.monotonic()
            self.fill_gap(self.database(), after, upto)

        ingest_batches(self.database(), batches, fill_gap, self._save_rejected)

    def _save_rejected(self, name: str, content: bytes, reason: str) -> None:
        """Save a record that the database rejected to a file and log an error."""
        write_atomically(file := make_directory(self.directory / "refused") / name, [content])
        log.error("accounting database rejected a record; saving it to a file", kept_in=str(file), reason=reason)

    def roll_up(self, now_s: int) -> bool:
        """Roll up the next portion of usage. Return whether more is due."""
        from flurm.accounting.history import rollup

        return rollup.roll_up_due(self.flushed_database(), now_s)

    def purge(self, ages: Mapping[str, int], archive_dir: str | None, now_s: int, clusters: Iterable[str] = ()) -> bool:
        """Purge, and optionally archive, one batch of expired records. Return False if there were none."""
        from flurm.accounting.history import purge

        try:
            return purge.purge_next_batch(
                self.flushed_database(), ages, Path(archive_dir or self.directory / "archive"), now_s, [*clusters]
            )
        except StorageError as error:
            raise AccountingUnavailableError(
                f"cannot archive old accounting records, so they are not purged: {error}"
            ) from error

    def backup_pages(self) -> Iterator[bytes]:
        """Yield the whole accounting database as encoded chunks of rows, for a backup.

        Yields nothing for an external database, which has its own backups.
        """
        if self.url is None:
            from flurm.accounting.history import pages

            yield from pages.dump_pages(self.flushed_database())

    def close(self) -> None:
        """Close the database. Never raises."""
        self.is_closed = True
        if self._database is not None:
            self._database.close()
