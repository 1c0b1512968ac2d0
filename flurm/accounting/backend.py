"""The interface shared by the controllers' built-in accounting and flurmdbd.

The base class rejects the operations that only flurmdbd supports.
"""

import contextlib
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import structlog

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.event_types import AccountingEvent
from flurm.accounting.outbox import Outbox
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.accounting.store import AccountingStore
from flurm.accounting.uids import UidResolver
from flurm.config import Config
from flurm.core.records.registry import ClusterRecord, Registry, Row
from flurm.net.persistent import PersistentRpcError
from flurm.storage.errors import StorageError
from protocol.errno import Errno
from protocol.messages import DbUpdateObject
from protocol.persist import PersistTarget

MAINTENANCE_INTERVAL_S = 60.0

log = structlog.get_logger(__name__)


class AccountingBackend(ABC):
    """The base class of the services that play slurmdbd's role: flurmdbd and built-in accounting.

    They keep the registry (accounts, users, associations, QOS) and the history of jobs and usage. Thread-safe. Methods
    that need the database may raise `AccountingUnavailableError`.
    """

    local_cluster = ""
    """The controller's cluster name, or empty in flurmdbd."""
    connection_type = PersistTarget.ACCOUNTING
    """The type of persistent connection that this backend accepts."""
    must_announce = False
    """Set when a federation sibling seems not to know this controller's address, so that the daemon must announce
    it.
    """

    def __init__(self, store: AccountingStore) -> None:
        """Set up request statistics and the maintenance timer. `store` holds the job and usage history."""
        self.store = store
        self.outboxes: tuple[Outbox, ...] = (store.outbox,)
        self.maintenance_lock = threading.Lock()
        """Held while `run_maintenance` runs."""
        self.clients: dict[object, int] = {}
        """The uid of each open client session."""
        self.request_counts: Counter[tuple[int, int]] = Counter()
        self.request_times_us: Counter[tuple[int, int]] = Counter()
        """Total handling time, keyed like `request_counts` by message type and uid."""
        self.forwarded_queries = 0
        self.stats_since_s = int(time.time())
        self._next_maintenance_s = time.monotonic() + MAINTENANCE_INTERVAL_S
        self._uid_resolver = UidResolver()

    @property
    @abstractmethod
    def config(self) -> Config:
        """The configuration currently in effect."""

    @abstractmethod
    def registry(self) -> Registry:
        """Return the latest snapshot of accounts, users, associations, QOS and other sacctmgr entities."""

    @abstractmethod
    def commit(self, base_version: int, rows: Sequence[Row], events: Sequence[AccountingEvent]) -> bool:
        """Commit changed sacctmgr entities (`rows`) and the accounting events that describe the change.

        Returns False if the entities have changed since version `base_version`.
        """

    def check_can_commit(self) -> None:
        """Raise `AccountingUnavailableError` if committing sacctmgr changes is already known to fail."""

    @property
    def is_idle(self) -> bool:
        """Whether `run_maintenance` is known to have only work that can wait for some seconds."""
        return False

    @property
    def is_leader(self) -> bool:
        """Whether this instance runs the tasks that only one instance should run."""
        return True

    @property
    def has_replicas(self) -> bool:
        """Whether other controllers keep the same job and usage history in their own databases."""
        return False

    @property
    def marks_coordinator_limits(self) -> bool:
        """Whether associations record the limits that coordinators set, to tell them from quotas."""
        return False

    @property
    def moves_jobs_from_default(self) -> bool:
        """Whether the jobs and usage of a user who leaves the account `default` follow them."""
        return False

    def queue_events(self, index: int, time_s: int, events: Sequence[AccountingEvent]) -> None:
        """Queue the accounting events of one Raft log entry without blocking."""
        self.store.outbox.add(index, time_s, events)

    def discard_divergent_history(self, index: int) -> None:
        """Drop the accounting history up to Raft log `index`, because it came from a divergent state.

        `index` is the last applied entry; call this before applying further ones. The history is then fetched from
        other controllers in the background.
        """
        steps: list[Callable[[], None]] = [partial(outbox.discard, index) for outbox in self.outboxes]
        for step in (*steps, self.store.request_rebuild):
            try:
                step()
            except (OSError, StorageError) as error:  # each step has taken effect in memory
                log.error("cannot record on disk that the accounting history is divergent", reason=str(error))

    def repair_history(self) -> None:
        """Start replacing the database with another controller's. Raises `AccountingUnavailableError`."""
        raise AccountingUnavailableError(
            "no other controller keeps a copy of this accounting history; restore it from a backup"
        )

    def query(self, name: str, argument: Any, txn: RegistryTransaction) -> Any:
        """Run a named query of `flurm.accounting.queries` on a working job and usage database.

        The base class uses its own. `txn` supplies the caller and the current accounts and users.
        """
        return self.query_locally(name, argument, txn)

    def query_locally(self, name: str, argument: Any, txn: RegistryTransaction) -> Any:
        """Run a named query of `flurm.accounting.queries` on this daemon's own job and usage database."""
        from flurm.accounting.queries import QUERIES

        query = QUERIES[name]
        if query.allows_stale:
            database = self.store.best_effort_database()
        elif query.allows_gap and self.local_cluster and not self.store.has_peers():
            database = self.store.database_despite_gap()  # no other controller could answer instead
        else:
            database = self.store.flushed_database()
        with database.reading() as connection:
            return query.run(argument, txn, connection)

    def on_connection_accepted(self, init_frame: bytes) -> None:
        """Hook called with the first frame of an accepted client connection."""

    def await_controllers(self) -> None:
        """Wait briefly for registered controllers to receive the committed changes."""

    def report_drained(self, *, leaves: bool) -> None:
        """Ask the accounting daemon to mark this cluster inactive or, with `leaves`, remove it from its federation.

        Blocks, and raises `AccountingUnavailableError` on failure.
        """
        raise AccountingUnavailableError("a federation needs an accounting daemon")

    def on_registry_changed(self, updates: Sequence[DbUpdateObject]) -> None:
        """Hook called when the accounting daemon announces a change to its registry."""

    def backlog(self) -> int:
        """Return the number of events queued for an external daemon or database.

        The built-in database is written lazily, so its queue does not count.
        """
        return self.store.outbox.backlog if self.store.url else 0

    def run_maintenance(self) -> bool:
        """Run one round of flushing, rollup, purging and uid lookups. Return True if more work remains.

        The database is opened lazily, so a short-lived controller that gets no queries, as in tests, never opens it.
        """
        try:
            return self._maintain_store()
        finally:  # users need their uids even while the store fails
            self._refresh_uids()

    def _maintain_store(self) -> bool:
        """Write queued events to the accounting database, probe it, and roll up or purge if due.

        Returns True if work may remain.
        """
        store, is_due = self.store, time.monotonic() >= self._next_maintenance_s
        if store.outbox.pending_batches > (0 if store.is_open or store.url or store.is_rebuilding or is_due else 2):
            store.outbox.seal_batch()
            store.flush_oldest()
        store.probe()
        if is_due and not self._roll_up_or_purge():
            self._next_maintenance_s = time.monotonic() + MAINTENANCE_INTERVAL_S
        return is_due or store.outbox.pending_batches > 2

    def _roll_up_or_purge(self) -> bool:
        """Do one unit of rollup or purge work. Return whether more may remain."""
        config, now_s = self.config, int(time.time())
        if not (self.is_leader or self.has_replicas):
            return False
        return self.store.roll_up(now_s) or self.store.purge(
            config.accounting_purge, config.accounting_archive_dir, now_s
        )

    def _refresh_uids(self) -> None:
        """Commit changes to users' uids. Users are often added before the host knows them, and uids get reused."""
        registry = self.registry() if self.is_leader else Registry()
        if rows := self._uid_resolver.poll_changes(registry, self._requester_uids):
            self.commit(registry.version, rows, ())

    def _requester_uids(self) -> list[int]:
        """Return the uids that have made requests outside accounting sessions."""
        return []

    def register(self, cluster: ClusterRecord, session: object) -> ClusterRecord:
        """Register the address at which a controller receives updates while `session` is open."""
        raise self.daemon_required_error()

    def store_events(self, cluster: str, events: Sequence[AccountingEvent], session: object) -> None:
        """Durably store the accounting events sent by a cluster's controller."""
        raise self.daemon_required_error()

    def reconfigure(self) -> None:
        """Reload the daemon's configuration."""
        raise self.daemon_required_error()

    def shut_down(self) -> None:
        """Stop the accounting daemon."""
        raise self.daemon_required_error()

    def close(self) -> None:
        """Close the accounting database and save queued events to files, where a backup can find them."""
        self.store.close()
        with contextlib.suppress(StorageError):  # replaying the log regenerates unsaved events
            for outbox in self.outboxes:
                outbox.save()

    def daemon_required_error(self) -> PersistentRpcError:
        """Return the error for an operation that only flurmdbd supports."""
        text = (
            f"This operation requires flurmdbd, but cluster {self.local_cluster} uses the controller's built-in "
            "accounting"
        )
        return PersistentRpcError(Errno.ESLURM_NOT_SUPPORTED, text)
