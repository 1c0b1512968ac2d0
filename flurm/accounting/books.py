"""The books: an outbox, and the database that takes from it. Whoever reads has it take what waits first."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

import msgspec
import structlog

from flurm.accounting.errors import Away
from flurm.accounting.outbox import Outbox, Stretch
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, write_atomically
from flurm.storage.placing import RESTORED_HISTORY

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database

__all__ = ["Books"]

PATIENCE_S = 30
STUCK_S = 2.0

log = structlog.get_logger(__name__)


class Books:
    """In `accounting` of a state directory, but for a database with a `url`. For many threads; all raises Away."""

    def __init__(self, state_dir: Path, url: str | None = None, cluster: str = "") -> None:
        self.directory, self.url = state_dir / "accounting", url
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
        return self._restoring or ("the history is being copied from another controller" if self.has_gap else None)

    @contextmanager
    def _alone(self) -> Iterator[None]:
        if self.is_closed or not self._turn.acquire(timeout=PATIENCE_S):
            raise Away(self.long_work or "it is busy: somebody may hold a lock on it, or it hangs")
        try:
            yield
        except (OSError, StorageError) as error:
            raise Away(str(error)) from error
        finally:
            self._turn.release()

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
                self._restoring = f"the history is being read in from the backup ({100 * done // len(files)} % so far)"
                page = msgspec.msgpack.decode(file.read_bytes(), type=pages.Page)
                pages.load(
                    database, page if is_empty else pages.without_what_is_outdated(database, page), is_all=is_empty
                )
                file.unlink()
        finally:
            self._restoring = None
        log.info("history read in from the backup")

    def current(self) -> Database:
        """With all that has been reported by now."""
        last = self.outbox.close()
        while 0 < self.take() < last:
            pass
        return self.database()

    def at_hand(self) -> Database:
        """`current`, but as it is where reports are stuck."""
        since_s = self._trying_since_s
        return self.current() if since_s is None or time.monotonic() - since_s < STUCK_S else self.database()

    def take(self) -> int:
        """Have the database take a lot from the outbox; returns the number of its last stretch, 0 where none waits."""
        with self._alone():
            lot = self.outbox.oldest()
            if lot:
                self.write(lot.values())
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
                self._restoring = "the history is being compared with the jobs that the cluster has now"
                try:
                    take_census(database)
                finally:
                    self._restoring = None
                self._restored.rmdir()
        self._may_be_restored = False

    def write(self, stretches: Iterable[Stretch]) -> None:
        """What the database cannot hold is put aside, and keeps nothing else out."""
        from flurm.accounting.history.taking import take

        def bring(after: int, upto: int) -> None:
            self.has_gap = True
            self.bring(self.database(), after, upto)

        self.check()
        if self._trying_since_s is None:
            self._trying_since_s = time.monotonic()
        else:
            self.database().see_to_tables()  # it may have been made anew
        take(self.database(), list(stretches), bring, self._put_aside)
        self.has_gap, self._trying_since_s = False, None

    def _put_aside(self, name: str, content: bytes, reason: str) -> None:
        write_atomically(file := make_directory(self.directory / "refused") / name, [content])
        log.error("the database refuses a report", kept_in=str(file), reason=reason)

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
            raise Away(f"nothing is purged until it can be archived: {error}") from error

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
