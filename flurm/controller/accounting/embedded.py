"""Built-in accounting: the registry is part of the replicated state, and each controller stores its own history.

`recovery` fills gaps in the history from other controllers, and `query_failover` has them answer queries while the
local store cannot.
"""

import contextlib
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import structlog

from flurm.accounting import event_types
from flurm.accounting import events as accounting_events
from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.accounting.store import AccountingStore
from flurm.config import Config
from flurm.config.accounting import job_retention_s
from flurm.controller.accounting import query_failover, recovery
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.ha import proposals
from flurm.controller.peers import PeerError, Responder
from flurm.core import commands
from flurm.core.effects import Done
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Registry, Row
from flurm.otp import SystemPort
from flurm.storage.errors import StorageError
from flurm.util.os_errors import describe_error
from flurm.util.threads import background_thread, run_in_thread
from protocol.auth import CredentialError
from protocol.errors import DecodeError
from protocol.frame import decode_frame

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database


MARK_CREDENTIAL_USED = "opening"
CALLS = (MARK_CREDENTIAL_USED, *recovery.CALLS, *query_failover.CALLS)
"""The peer call types that this backend serves."""
TIMEOUT_S, POLL_INTERVAL_S = 3.0, 0.01
MAINTENANCE_WAIT_S, FLUSH_WAIT_S = 1.0, 5.0
EXPIRY_INTERVAL_S = 600.0

log = structlog.get_logger(__name__)


class EmbeddedBackend(AccountingBackend):
    """The accounting backend built into a controller. It belongs to the application and outlives every actor."""

    _restored_s: int | None = None
    """After a start from a backup, the last second before startup. No new job can have started by then."""
    _expiry: Iterator[bool] = iter(())
    """The remaining steps of deleting expired retained jobs."""
    _next_expiry_s = 0.0
    _may_have_retained_jobs = True

    def __init__(self, system: SystemPort[ControllerEnvironment]) -> None:
        """Set up the controller's accounting store, with gap recovery and query failover through its peers.

        Also notes whether the controller starts from a restored backup or without a Raft log.
        """
        self._system, self._env = system, system.env
        self.local_cluster = ascii_lower(self.config.cluster_name)
        super().__init__(AccountingStore(Path(self.config.state_dir), self.config.accounting_url, self.local_cluster))
        self._recovery = recovery.HistoryRecovery(self, self._env, self._peer_names)
        self._failover = query_failover.QueryFailover(self, self._env, self._peer_names)
        self._maintenance: Future[bool] | None = None
        self.store.fill_gap, self.store.check_writable = self._fill_gap, self._before_write
        self.store.has_peers = lambda: bool(self._peer_names())
        if self.store.is_restored and self._env.store.snapshot is not None:
            self._restored_s = int(time.time()) - 1
        if self._has_no_log():
            self.store.mark_log_replaced()

    def _has_no_log(self) -> bool:
        """Return whether this member must get its whole Raft log from peers, which may have restored a backup."""
        return bool(self._env.peers) and self._env.store.snapshot is None and not self._env.store.segments.last_index

    @property
    def config(self) -> Config:
        """The controller's active configuration."""
        return self._env.config

    @property
    def is_idle(self) -> bool:
        """Whether the queued events, if any, can wait for more to share their transaction.

        Only queries read the built-in database, and they write the queue first. Other programs may read any other.
        """
        return self.store.outbox.pending_batches <= (0 if self.store.url else 1)

    @property
    def is_leader(self) -> bool:
        """Whether this controller is the active Raft leader."""
        return self._env.published.is_active_leader

    @property
    def has_replicas(self) -> bool:
        """Whether other controllers keep their own SQLite copies of the accounting history."""
        return bool(self._peer_names()) and (self.store.url or "sqlite").startswith("sqlite")

    @property
    def marks_coordinator_limits(self) -> bool:
        """Whether associations record the limits that coordinators set, as the controllers' own do."""
        return True

    @property
    def moves_jobs_from_default(self) -> bool:
        """Whether the jobs and usage of a user who leaves the account `default` follow them."""
        return True

    def registry(self) -> Registry:
        """Return the users, accounts, associations and QOS from the replicated cluster state."""
        return self._env.published.cluster.registry

    def commit(self, base_version: int, rows: Sequence[Row], events: Sequence[event_types.AccountingEvent]) -> bool:
        """Commit changed user, account or QOS rows and their events through Raft. Return whether it worked.

        `base_version` is the registry version that the change is based on. Waits briefly for a newer version to become
        visible locally. Raises AccountingUnavailableError if the outcome is unknown.
        """
        change = commands.ChangeRegistry(
            base_version, tuple(rows), event_types.encode_events(events), now_s=int(time.time())
        )
        committed, deadline_s = self._propose(change), time.monotonic() + TIMEOUT_S
        while self.registry().version == base_version and time.monotonic() < deadline_s:
            time.sleep(POLL_INTERVAL_S)
        return committed

    def _propose(self, command: commands.AnyCommand) -> bool:
        """Propose a command to the leader, following a failover, and return whether it succeeded."""
        try:
            return proposals.propose(self._system, command, lambda: self.store.is_closed) == Done()
        except proposals.UnconfirmedCommandError as error:
            raise AccountingUnavailableError(str(error)) from None

    def _requester_uids(self) -> list[int]:
        """Return the UIDs that have sent RPCs to this controller, according to the sdiag counters."""
        return list(self._env.counters.by_user)

    def _peer_names(self) -> list[str]:
        """Return the sorted names of the other controllers in the Raft membership."""
        return sorted(self._env.published.members.members - {self.config.member_name}) if self._env.peers else []

    def on_connection_accepted(self, init_frame: bytes) -> None:
        """Mark the connection's credential as used on the other controllers to prevent a replay.

        The credential does not cover the requests that follow it.
        """

        def notify_peer(member: str) -> None:
            """Tell the controller `member` that a connection's credential was used, ignoring any failure."""
            with contextlib.suppress(PeerError):
                assert self._env.peers is not None
                self._env.peers.call(member, MARK_CREDENTIAL_USED, init_frame, TIMEOUT_S)

        for member in self._peer_names():
            background_thread(
                "reports a used credential to another controller to prevent replay", partial(notify_peer, member)
            ).start()

    def _mark_credential_used(self, init_frame: bytes) -> bytes:
        """Add a credential that a peer has accepted to the local replay cache."""
        with contextlib.suppress(CredentialError, DecodeError):
            self._env.authority.identify(decode_frame(init_frame), time.time(), "")
        return b""

    def run_maintenance(self) -> bool:
        """Run one round of accounting writes, rollups and purges, and return whether work remains.

        Also expires the results of forwarded queries, and reconciles the history after a backup restore.
        """
        self._failover.expire_results()
        if self.is_leader or (self.has_replicas and self._env.listener.is_open):  # its cluster state is current
            self.store.reconcile_after_restore(self._resync_history)
        return super().run_maintenance()

    def _maintain_store(self) -> bool:
        """Maintain the accounting store on a helper thread, and return whether work remains.

        The thread ensures that a frozen store is reported and delays no other work.
        """
        maintain = super()._maintain_store

        def maintain_with_watchdog() -> bool:
            """Maintain the accounting store, reporting a stall if it hangs. Return whether work remains."""
            with self._env.failures.watch_for_stall(
                "accounting history", "the accounting database", lambda: self.store.blocking_operation
            ):
                return maintain()

        running = self._maintenance = self._maintenance or run_in_thread(
            "writes the accounting history", maintain_with_watchdog
        )
        if wait([running], MAINTENANCE_WAIT_S).done:
            self._maintenance = None
            return running.result()
        if (fault := self.store.fault) and fault != self.store.blocking_operation:
            raise AccountingUnavailableError(fault)
        return True

    def _roll_up_or_purge(self) -> bool:
        """Do one unit of rollup or purge work, or of deleting retained jobs. Return whether more may remain."""
        return super()._roll_up_or_purge() or ((self.is_leader or self.has_replicas) and self._expire_retained_jobs())

    def _expire_retained_jobs(self) -> bool:
        """Delete one batch of the retained jobs that have expired, and return whether there was one."""
        from flurm.accounting.history.retained_jobs import expire

        if time.monotonic() >= self._next_expiry_s:
            self._next_expiry_s = time.monotonic() + EXPIRY_INTERVAL_S
            # The setting comes from the configuration, because the state of a controller that is catching up lacks it.
            cluster = self._env.published.cluster
            settings = cluster.settings.with_(job_retention_s=job_retention_s(self.config))
            retention_s = cluster.with_(settings=settings).job_retention_s
            if retention_s or self._may_have_retained_jobs:
                self._expiry = expire(self.store.database(), self.local_cluster, int(time.time()) - retention_s)
            self._may_have_retained_jobs = retention_s > 0
        return next(self._expiry, False)

    def query(self, name: str, argument: Any, txn: RegistryTransaction) -> Any:
        """Run the accounting history query `name`, on another controller if the local store cannot.

        `txn` carries the client's identity and collects the events that the query generates.
        """
        run = self._failover.query if self._peer_names() else self.query_locally
        return run(name, argument, txn)

    def flush(self) -> str | None:
        """Write the queued records and copy missing ones from other controllers. Return why that is unfinished."""
        try:  # The thread continues with a long copy after the caller has its answer.
            run_in_thread("writes the accounting history", self.store.flushed_database).result(FLUSH_WAIT_S)
        except TimeoutError:
            return "the accounting history is being copied"
        except (AccountingUnavailableError, StorageError) as error:
            return str(error)
        return None

    def repair_history(self) -> None:
        """Start replacing the local SQLite store with a copy of another controller's.

        Raises `AccountingUnavailableError` or StorageError.
        """
        if not self.has_replicas:
            super().repair_history()
        if not any(map(self._recovery.has_complete_copy, self._peer_names())):
            raise AccountingUnavailableError(
                "no other controller with a healthy accounting history is reachable; nothing was changed"
            )
        self.store.request_rebuild()

    def _before_write(self) -> None:
        """Prepare for a write to the accounting history by ending the job runs that a restore has undone.

        Raises AccountingUnavailableError if the database is shared and this controller's state has diverged from its
        peers'.
        """
        if not self.has_replicas:  # a store of its own is rebuilt after the repair, but a shared database is not
            self._check_not_diverged()
        self._end_undone_runs()

    def _check_not_diverged(self) -> None:
        """Raise AccountingUnavailableError if this controller's state differs from the majority's."""
        if self._env.published.is_diverged:
            raise AccountingUnavailableError(
                "this controller's state has diverged, so its accounting records cannot be trusted"
            )

    def _end_undone_runs(self) -> None:
        """End the recorded runs of jobs that were pending in the restored backup.

        These jobs may start again before the resynchronization and would overwrite their earlier runs.
        """
        if (at_s := self._restored_s) is None or not (self.store.is_restored and self.is_leader):
            return
        from flurm.accounting.history.log_ingest import cancel_runs

        jobs = self._env.published.cluster.jobs.values()
        pending_keys = {(job.id, job.record_start_s) for job in jobs if job.is_pending or job.start_s > at_s}
        cancel_runs(self.store.database(), self.local_cluster, pending_keys, at_s)

    def _fill_gap(self, database: Database, after: int, upto: int) -> None:
        """Recover the history of log entries `(after, upto]` from peers, or else from the current state."""
        self._recovery.fill_gap(database, after, upto, self._resync_history)

    def _resync_history(self, database: Database) -> None:
        """Reconcile the history with the cluster's current jobs, nodes and reservations."""
        from flurm.accounting.history.log_ingest import resync_history

        self._end_undone_runs()
        cluster, now_s = self._env.published.cluster, int(time.time())
        events = [
            *accounting_events.full_state_events(cluster, now_s),
            *accounting_events.job_text_events(cluster, cluster.jobs, self._env.store.blobs.get),
        ]
        resync_history(database, self.local_cluster, events, list(cluster.jobs), now_s)

    def serve(self, kind: str, payload: bytes, reply: Responder) -> None:
        """Handle another controller's accounting call in a background thread."""
        handlers = {
            MARK_CREDENTIAL_USED: self._mark_credential_used,
            recovery.COPY: self._recovery.serve_copy,
            recovery.COPY_PARTIAL: self._recovery.serve_partial_copy,
            recovery.INVENTORY: self._recovery.serve_inventory,
            query_failover.START: self._failover.serve_start,
            query_failover.FETCH: self._failover.serve_fetch,
        }

        def run_handler() -> None:
            """Answer another controller's accounting call, or send it the reason for the failure."""
            try:
                if kind != MARK_CREDENTIAL_USED:
                    self._check_not_diverged()
                reply(handlers[kind](payload))
            except (AccountingUnavailableError, OSError, msgspec.DecodeError) as error:
                reply.fail(str(error))
            except Exception as error:
                log.exception("unexpected error in an accounting call from another controller", kind=kind)
                reply.fail(describe_error(error))

        background_thread("handles an accounting request from another controller", run_handler).start()
