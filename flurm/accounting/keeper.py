"""Whoever keeps accounts for clients: FLURM's controllers, or flurmdbd. What only the daemon does is refused here."""

from __future__ import annotations

import contextlib
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import structlog

from flurm.accounting.books import Books
from flurm.accounting.errors import Away
from flurm.accounting.outbox import Outbox
from flurm.accounting.registry.draft import Draft
from flurm.accounting.reports import Report
from flurm.accounting.uids import Uids
from flurm.config import Config
from flurm.core.records.registry import Registry, Row, Site
from flurm.net.persistent import TurnedDown
from flurm.storage.errors import StorageError
from protocol.errno import Errno
from protocol.persist import Form

__all__ = ["Keeper"]

TIDY_S = 60.0

log = structlog.get_logger(__name__)


class Keeper(ABC):
    """For many threads. Whatever needs the database raises Away."""

    own_cluster = ""
    """That of the controller, where it is one."""
    form = Form.ACCOUNTING
    """Of the connections that it takes."""
    is_missed = False
    """Set where a sibling seems not to know where this controller is: the daemon is to tell it."""

    def __init__(self, books: Books) -> None:
        self.books = books
        self.outboxes: tuple[Outbox, ...] = (books.outbox,)
        self.at_work = threading.Lock()
        """Held around `go_on`."""
        self.clients: dict[object, int] = {}
        """The uid at each desk."""
        self.requests: Counter[tuple[int, int]] = Counter()
        self.requests_us: Counter[tuple[int, int]] = Counter()
        """By message number and uid."""
        self.forwarded_queries = 0
        self.counted_since_s = int(time.time())
        self._tidy_at_s = time.monotonic() + TIDY_S
        self._uids = Uids()

    @property
    @abstractmethod
    def config(self) -> Config:
        """What is in force."""

    @abstractmethod
    def registry(self) -> Registry:
        """The newest."""

    @abstractmethod
    def commit(self, based_on: int, rows: Sequence[Row], reports: Sequence[Report]) -> bool:
        """Make a change final; False where the registry has another version by now."""

    def check_can_commit(self) -> None:
        """Raises Away where it is plain already that `commit` would."""

    @property
    def leads(self) -> bool:
        """Whether what is to be done once for all is done here."""
        return True

    @property
    def has_copies(self) -> bool:
        """Whether others keep the same history in databases of their own."""
        return False

    def note(self, index: int, time_s: int, told: list[Report]) -> None:
        """What an entry of the controller's log reports; this waits for nothing."""
        self.books.outbox.add(index, time_s, told)

    def discard_divergent_history(self, index: int) -> None:
        """Drop the history up to the applied `index`, because it was derived from a divergent state.

        Call this before applying further entries. The history is then fetched from other controllers in the background.
        """
        steps: list[Callable[[], None]] = [partial(outbox.discard, index) for outbox in self.outboxes]
        for step in (*steps, self.books.request_rebuild):
            try:
                step()
            except (OSError, StorageError) as error:  # each step has taken effect in memory
                log.error("cannot record on disk that the accounting history is divergent", reason=str(error))

    def query(self, name: str, argument: Any, draft: Draft) -> Any:
        """Run one of the history queries of `flurm.accounting.queries` on a store that works."""
        return self.query_locally(name, argument, draft)

    def query_locally(self, name: str, argument: Any, draft: Draft) -> Any:
        """Run a history query on this daemon's own store."""
        from flurm.accounting.queries import QUERIES

        query = QUERIES[name]
        with (self.books.at_hand() if query.allows_stale else self.books.current()).reading() as connection:
            return query.run(argument, draft, connection)

    def has_let_in(self, opening: bytes) -> None:
        """A client has opened a connection with this frame."""

    def await_controllers(self) -> None:
        """For them to know what has been committed, but not for long."""

    def has_drained(self, *, leaves: bool) -> None:
        """Have the accounting daemon take this cluster for inactive, or out of its federation. Waits; raises Away."""
        raise Away("a federation needs an accounting daemon")

    def hear_of_changes(self) -> None:
        """A daemon says that its registry has changed."""

    def backlog(self) -> int:
        """How many reports wait for a daemon or a database that is named; the built-in one is written at leisure."""
        return self.books.outbox.backlog if self.books.url else 0

    def go_on(self) -> bool:
        """Do some of what is due; True where there is more. A controller that is soon gone again, as in somebody's
        tests, and is asked nothing, never pays for a database."""
        try:
            return self._maintain_store()
        finally:  # users need their uids even while the store fails
            self._look_up_users()

    def _maintain_store(self) -> bool:
        books, is_due = self.books, time.monotonic() >= self._tidy_at_s
        if books.outbox.waiting > (0 if books.is_open or books.url or books.is_rebuilding or is_due else 2):
            books.outbox.close()
            books.take()
        books.probe()
        if is_due and not self._tidy():
            self._tidy_at_s = time.monotonic() + TIDY_S
        return is_due or books.outbox.waiting > 2

    def _tidy(self) -> bool:
        config, now_s = self.config, int(time.time())
        if not (self.leads or self.has_copies):
            return False
        return self.books.add_up(now_s) or self.books.purge(
            config.accounting_purge, config.accounting_archive_dir, now_s
        )

    def _look_up_users(self) -> None:
        """Users are often added before the host knows them, and a number may go to somebody else."""
        registry = self.registry() if self.leads else Registry()
        if rows := self._uids.changes(registry, self._askers):
            self.commit(registry.version, rows, ())

    def _askers(self) -> list[int]:
        """The uids that have made requests other than at a desk."""
        return []

    def register(self, site: Site, desk: object) -> Site:
        """A controller says where it is told of changes, for as long as it is at this desk."""
        raise self.no_daemon()

    def report(self, cluster: str, reports: Sequence[Report], desk: object) -> None:
        """Keep what a controller tells."""
        raise self.no_daemon()

    def reconfigure(self) -> None:
        """Read the configuration again."""
        raise self.no_daemon()

    def shut_down(self) -> None:
        """End the daemon."""
        raise self.no_daemon()

    def close(self) -> None:
        """Let go of everything; what waits is left in files, where a backup finds it."""
        self.books.close()
        with contextlib.suppress(StorageError):  # then the log brings them again
            for each in self.outboxes:
                each.save()

    def no_daemon(self) -> TurnedDown:
        """The refusal of what only flurmdbd does."""
        text = (
            f"This operation requires flurmdbd, but cluster {self.own_cluster} uses the controller's built-in "
            "accounting"
        )
        return TurnedDown(Errno.ESLURM_NOT_SUPPORTED, text)
