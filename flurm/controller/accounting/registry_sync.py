"""Keeps the leader's copy of the accounting daemon's registry current.

When the daemon announces a change, a worker thread reads the affected rows and commits them through Raft before the
daemon gets its reply. The worker has its own connection, so a backlog of job records does not delay it. The whole
registry is read only at registration and periodically, in case an announcement was lost.
"""

import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from functools import partial

import structlog

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.registry.fetch import fetch_changed_rows
from flurm.accounting.registry.scope import EVERYTHING, NOTHING, Scope, scope_of_updates
from flurm.accounting.uids import UidResolver
from flurm.core.records.registry import Registry, Row
from flurm.net.persistent import PersistentConnection, PersistentRpcError
from flurm.net.rpc import UnreachableError
from flurm.util.threads import background_thread
from protocol.messages import DbUpdateObject

REPLY_TIMEOUT_S = 4.5
"""How long the daemon waits for its reply at most. flurmdbd would take a longer silence for an outage."""
RECHECK_DELAY_S = 0.2
NEW_USER_LOOKUP_TIMEOUT_S = 1.0
"""How long a read waits for new users' uids. A user without one can still be found by name."""
ROWS_PER_COMMIT = 10_000

log = structlog.get_logger(__name__)


class RegistrySync:
    """Copies the accounting daemon's users, associations and QOS into the cluster state. Thread-safe."""

    def __init__(
        self, backend: AccountingBackend, uids: UidResolver, connect: Callable[[], PersistentConnection]
    ) -> None:
        """Prepare to commit rows through `backend`. `connect` opens a new connection to the daemon."""
        self._backend, self._connect = backend, connect
        self._uids_of = partial(uids.resolve_new_users, wait_s=NEW_USER_LOOKUP_TIMEOUT_S)
        self.is_stale = False
        """Whether a change could not be copied, so that `copy_all` is due."""
        self.write_lock = threading.Lock()
        """Held from reading rows until they are committed, so that older rows never replace newer ones."""
        self._copied = NOTHING
        """The scope that the worker has copied since `copy_all` last began. Guarded by `write_lock`."""
        self._queue_lock = threading.Lock()
        self._queued, self._to_recheck, self._recheck_s = NOTHING, NOTHING, 0.0
        self._queued_done: Future[None] | None = None

    def copy_announced(self, updates: Sequence[DbUpdateObject]) -> None:
        """Copy the rows that the daemon has announced, and wait up to REPLY_TIMEOUT_S until they are in force."""
        scope = scope_of_updates(updates, self._backend.local_cluster, self._backend.registry())
        if scope != NOTHING:
            wait([self._enqueue(scope)], REPLY_TIMEOUT_S)
            with self._queue_lock:
                self._to_recheck, self._recheck_s = self._to_recheck | scope, time.monotonic() + RECHECK_DELAY_S

    def recheck(self) -> None:
        """Start reading announced rows once more, because slurmdbd shows new coordinators only after the reply."""
        with self._queue_lock:
            if self._to_recheck == NOTHING or time.monotonic() < self._recheck_s:
                return
            scope, self._to_recheck = self._to_recheck, NOTHING
        self._enqueue(scope)

    def begin_full_copy(self) -> Registry:
        """Return the registry to pass to `copy_all`. Call this before the connection starts a new transaction."""
        with self.write_lock:
            self._copied, self.is_stale = NOTHING, False
            return self._backend.registry()

    def copy_all(self, connection: PersistentConnection, cached: Registry) -> None:
        """Copy the whole registry, without delaying the changes that are announced in the meantime."""
        latest = cached.with_rows(self._fetch(connection, EVERYTHING, cached))
        with self.write_lock:
            if self._copied != NOTHING:  # the long read may have seen these rows before they changed
                with self._connect() as fresh:
                    latest = latest.with_rows(self._fetch(fresh, self._copied, latest))
            self._commit(list(latest.rows_since(self._backend.registry())))

    def _enqueue(self, scope: Scope) -> Future[None]:
        """Add a scope to the next read, and return a future for its end. At most one worker runs and one waits."""
        with self._queue_lock:
            self._queued |= scope
            if self._queued_done is None:
                done = Future[None]()
                background_thread("copies changes from the accounting daemon", partial(self._copy_queued, done)).start()
                self._queued_done = done
            return self._queued_done

    def _copy_queued(self, done: Future[None]) -> None:
        """Read and commit the queued scope. After a failure, the next full copy catches up."""
        with self.write_lock:
            with self._queue_lock:
                scope, self._queued, self._queued_done = self._queued, NOTHING, None
            self._copied |= scope
            try:
                with self._connect() as connection:
                    self._commit(self._fetch(connection, scope, self._backend.registry()))
            except (UnreachableError, PersistentRpcError, AccountingUnavailableError) as error:
                log.warning("cannot copy a change from the accounting daemon; will retry", reason=str(error))
                self.is_stale = True
            finally:
                done.set_result(None)

    def _fetch(self, connection: PersistentConnection, scope: Scope, cached: Registry) -> list[Row]:
        """Return the rows in `scope` that differ from `cached`."""
        return fetch_changed_rows(connection.ask, self._backend.local_cluster, self._uids_of, cached, scope)

    def _commit(self, rows: list[Row]) -> None:
        """Commit rows through Raft in entries of bounded size."""
        for first in range(0, len(rows), ROWS_PER_COMMIT):
            if not self._backend.commit(self._backend.registry().version, rows[first : first + ROWS_PER_COMMIT], ()):
                self.is_stale = True
