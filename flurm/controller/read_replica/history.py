"""Deriving and storing accounting history in the read replica, without ever depending on it.

While a replica runs, the state manager creates no accounting events. It keeps each batch of entries with the state
before it, until the replica's events for that batch are in the outbox. If the replica is gone or late, the controller
applies those entries again and derives the events itself. The first result for a batch counts, so the two may race.

The outbox stays in the controller, which saves it before the log is compacted. The replica only executes the SQL for a
batch. The database records the log index in the same transaction, so the controller can repeat any doubtful write.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

import structlog

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.event_types import AccountingEvent, EncodedEvents, encode_events
from flurm.accounting.events import events_for_change
from flurm.accounting.outbox import EventBatch
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.read_replica.messages import Derived
from flurm.core import commands, versions
from flurm.core.apply import apply
from flurm.core.change_set import ChangeSet, apply_tracked
from flurm.core.records.cluster import Cluster
from flurm.raft import machine_versions
from flurm.raft.records import Entry, EntryKind
from flurm.util.os_errors import describe_error

TASK = "creating accounting records"
"""The name under which a failure is reported."""

log = structlog.get_logger(__name__)


def derive_events(
    change: ChangeSet, index: int, read_blob: Callable[[str], bytes], report: Callable[[str], object]
) -> list[AccountingEvent]:
    """Return a command's accounting events. On an exception, log it, pass it to `report` and return none."""
    try:
        return list(events_for_change(change, read_blob))
    except Exception as error:  # Otherwise this entry would crash every controller on every replay.
        log.exception(
            "cannot create accounting records for a state change; it will be missing from the history", index=index
        )
        report(describe_error(error))
        return []


def follow(
    cluster: Cluster, entries: Sequence[Entry], derived: Derived | None, read_blob: Callable[[str], bytes]
) -> Cluster:
    """Return the state after committed entries, and add their accounting events to `derived` if that is given."""
    for entry in entries:
        if entry.kind is EntryKind.MACHINE_VERSION:
            cluster = versions.switch_version(cluster, machine_versions.decode(entry.payload))
        elif entry.kind is EntryKind.COMMAND and derived is None:
            cluster = apply(cluster, commands.decode(entry.payload)).cluster
        elif entry.kind is EntryKind.COMMAND and derived is not None:
            change = apply_tracked(cluster, commands.decode(entry.payload))
            events = derive_events(change, entry.index, read_blob, derived.failures.append)
            derived.rows.append((entry.index, change.command.now_s, len(events), encode_events(events)))
            cluster = change.outcome.cluster
    return cluster


class DeferredHistory:
    """The applied entries whose accounting events are not in the outboxes yet. It outlives every actor."""

    def __init__(self, env: BaseEnvironment) -> None:
        """Start with no deferred entries."""
        self._env, self._replica = env, env.read_replica
        self._batches = deque[tuple[Cluster, Sequence[Entry]]]()
        self._lock = threading.Lock()

    def __bool__(self) -> bool:
        """Return whether any entry is deferred."""
        return bool(self._batches)

    def connect(self, backend: AccountingBackend) -> None:
        """Make a backend wait for deferred entries where it needs all events, and write through the replica."""
        for outbox in backend.outboxes:
            outbox.catch_up = self.catch_up
        backend.store.write_elsewhere = self._write_through_replica

    @property
    def should_defer(self) -> bool:
        """Whether the next entries must be deferred. Events enter an outbox in log order, so none may overtake."""
        return self._env.accounts is not None and (self._replica.is_ready or bool(self._batches))

    def defer(self, before: Cluster, entries: Sequence[Entry]) -> None:
        """Keep consecutive entries and the state before them. Call this before the state after them is published."""
        self._batches.append((before, entries))

    def accept(self, entries: Sequence[Entry], derived: Derived) -> None:
        """Queue the events of the oldest deferred batch. Those of any other batch are late, or too early."""
        with self._lock:
            if not self._batches or self._batches[0][1] is not entries or self._env.accounts is None:
                return
            for index, time_s, count, data in derived.rows:
                self._env.accounts.queue_events(index, time_s, EncodedEvents(data, count))
            self._batches.popleft()
        for failure in derived.failures:
            self._env.failures.report(TASK, failure)

    def catch_up(self) -> None:
        """Return once the events of all entries that have been applied by now are in the outboxes."""
        if (upto := self._last_index()) and self._replica.is_ready:
            self._replica.await_history()
        self.derive_here(upto)

    def derive_here(self, upto: int | None = None) -> None:
        """Derive the events of the deferred entries up to the log index `upto`, by default of the present ones."""
        upto = self._last_index() if upto is None else upto
        while (batch := self._oldest()) is not None and batch[1][0].index <= upto:
            follow(*batch, derived := Derived([], []), self._env.store.blobs.get)
            self.accept(batch[1], derived)

    def has_entries_upto(self, index: int) -> bool:
        """Return whether an entry at or before a log index is still deferred."""
        return (batch := self._oldest()) is not None and batch[1][0].index <= index

    def _oldest(self) -> tuple[Cluster, Sequence[Entry]] | None:
        with self._lock:
            return self._batches[0] if self._batches else None

    def _last_index(self) -> int:
        with self._lock:
            return self._batches[-1][1][-1].index if self._batches else 0

    def _write_through_replica(self, url: str, opening: int, batches: list[EventBatch]) -> bool:
        """Have the replica store event batches, and return whether it certainly did."""
        if not self._replica.is_ready:
            return False
        answer = self._replica.ask(store_batches, url, opening, [batch.encode() for batch in batches])
        return answer is not None and bool(answer.value)


def store_batches(view: Any, url: str, opening: int, batches: list[bytes]) -> bool:
    """Write encoded event batches to the database, in the replica. Return False if the controller must do it.

    `opening` changes whenever the controller opens the database anew. Gaps, rejected records and outages are left to
    the controller, which can repair and report them.
    """
    from flurm.accounting.history.database import Database
    from flurm.accounting.history.log_ingest import ingest_batches

    def give_up(*_: object) -> NoReturn:
        raise AccountingUnavailableError("the controller must write these records")

    known_opening, database = view.kept.get(store_batches, (None, None))
    try:
        if known_opening != opening:
            if database is not None:
                database.close()
            view.kept[store_batches] = opening, (database := Database(url))
        ingest_batches(database, [EventBatch.decode(batch) for batch in batches], give_up, give_up)
    except AccountingUnavailableError:
        return False
    finally:
        # Between two writes, the controller may replace the file and its write-ahead log.
        if database is not None and url.startswith("sqlite"):
            database.close()
    return True
