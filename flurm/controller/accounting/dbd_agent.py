"""The slurmdbd agent: the leader sends events to slurmdbd or flurmdbd and copies the registry from it.

Delivery progress is recorded in the Raft log. Every controller keeps undelivered events, because it may become the next
leader. A controller that installed a snapshot lacks the earlier events and fetches them from the others when it leads.

After a backup restore, the daemon receives the events queued before the restore, then corrections for the restore, then
new events. Slurm has no message for the audit trail, so that stays in each controller's local store.
"""

import contextlib
import time
import zlib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import structlog
from msgspec.structs import replace

from flurm.accounting import event_types, gaps
from flurm.accounting.db_index_lookup import fetch_db_index, fetch_db_index_map, find_unrecorded_jobs
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.event_types import AccountingEvent, FlurmEventType, JobText
from flurm.accounting.events import full_state_events, job_state_events, job_text_events
from flurm.accounting.events.nodes import cluster_tres_record, down_node_events
from flurm.accounting.outbox import EventBatch, Outbox
from flurm.accounting.restore_corrections import build_restore_corrections
from flurm.config.accounting import accounting_addresses
from flurm.controller.accounting.embedded import EmbeddedBackend
from flurm.controller.accounting.registry_sync import RegistrySync
from flurm.core.commands import AccountingAcked
from flurm.core.policy.tres import tracked_names
from flurm.net.persistent import PersistentConnection, PersistentRpcError, connect_to_accounting
from flurm.net.rpc import UnreachableError
from flurm.otp import SystemPort
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, write_atomically
from flurm.util.disk_sync import sync_directory
from protocol import messages as wire
from protocol.constants import SELECT_CONS_TRES, JobStateFlag, MessageType
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import FEDERATION_STATE_BASE, RC_AS_CLUSTER_ID, FederationState
from protocol.dbd_nested import NestedMessage, pack_messages, unpack_messages
from protocol.errno import Errno
from protocol.errors import EncodeError
from protocol.persist import PersistTarget
from protocol.versions import NEWEST, Version

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database


MESSAGES_PER_REQUEST = 500
REGISTRY_SYNC_INTERVAL_S = 60.0
"""The daemon announces registry changes, but an announcement can be lost."""
_RESTORE_MARKER_FILE = "restore"
_NOOP_FEATURE_CHANGE = "-no feature is called so"
_CLUSTER_CHANGED_CODES = (
    MessageType.ACCOUNTING_FIRST_REG,
    MessageType.ACCOUNTING_TRES_CHANGE_DB,
    MessageType.ACCOUNTING_NODES_CHANGE_DB,
)

log = structlog.get_logger(__name__)


class _RestoreMarker(msgspec.Struct):
    """A record of a backup restore, kept on disk until the accounting daemon has received the corrections."""

    time_s: int
    reported_index: int
    last_old_batch: int = msgspec.field(name="last_before")
    """The sequence number of the last batch from the replaced log."""
    state_events: bytes = msgspec.field(name="census")


class DbdAgent(EmbeddedBackend):
    """The accounting backend of a controller that reports to slurmdbd or flurmdbd.

    Its only incoming connections are from daemons that announce registry changes.
    """

    connection_type = PersistTarget.CONTROLLER
    is_idle = False
    """The connection to the daemon needs attention even without events."""
    _tres_changed_at: tuple[int, int] | None = None
    """The log index and time at which the daemon saw the cluster's TRES change, until the down nodes are resent."""
    _last_old_batch: int | None = None
    """`_RestoreMarker.last_old_batch`, from startup after a restore until the marker is written."""

    def __init__(self, system: SystemPort[Any]) -> None:
        """Open the local accounting store and the on-disk queue of events for the accounting daemon.

        The connection is made later. Without a Raft log or a restored backup, events left in the queue are discarded.
        """
        super().__init__(system)
        self._dbd_outbox = Outbox(self.store.directory / "unsent", self.local_cluster)
        self.outboxes = (self.store.outbox, self._dbd_outbox)
        self._connection: PersistentConnection | None = None
        self._addresses: list[tuple[str, int]] = []
        """The daemon's addresses when the configuration was last checked."""
        self._next_sync_s = 0.0
        self._registry_sync = RegistrySync(self, self._uid_resolver, self._connect)
        self._db_index_map: dict[int, int] = {}
        self._delivered_upto = 0
        """The log index up to which nothing is left to send."""
        self._registered_at: tuple[int, int] | None = None
        """The log index and time of the last registration, until the daemon has been brought up to date."""
        if self._restored_s is not None:
            self._last_old_batch = self._dbd_outbox.seal_batch()
            self._dbd_outbox.reset_delivered_index()
        elif self._has_no_log():  # other controllers will send these events, or a restore has undone them
            self._drain_old_batches(self._dbd_outbox.seal_batch(), lambda events: None)
            (self.store.directory / _RESTORE_MARKER_FILE).unlink(missing_ok=True)

    def queue_events(self, index: int, time_s: int, events: Sequence[AccountingEvent]) -> None:
        """Queue the events of Raft entry `index`: audit events locally, and the others for the daemon."""
        events = list(events)
        self.store.outbox.add(index, time_s, [event for event in events if event[0] == FlurmEventType.AUDIT])
        self._dbd_outbox.add(index, time_s, [event for event in events if event[0] != FlurmEventType.AUDIT])

    def on_registry_changed(self, updates: Sequence[wire.DbUpdateObject]) -> None:
        """Copy the announced changes from the daemon, so that they are in force when sacctmgr returns."""
        if self.is_leader:  # a new leader copies everything
            self._registry_sync.copy_announced(updates)

    def _refresh_uids(self) -> None:
        """Commit changes to users' uids, unless rows are being copied from the daemon."""
        if self._registry_sync.write_lock.acquire(blocking=False):
            try:
                super()._refresh_uids()
            finally:
                self._registry_sync.write_lock.release()

    def report_drained(self, *, leaves: bool) -> None:
        """Tell the accounting daemon to mark this drained cluster as inactive in its federation.

        If `leaves` is set, the cluster is removed from the federation instead. Raises AccountingUnavailableError.
        """
        cluster = self.registry().sites[self.local_cluster]
        try:
            with self._connect() as connection:
                state = cluster.fed_state & ~FEDERATION_STATE_BASE | FederationState.INACTIVE
                change = wire.DbCluster(fed_name="") if leaves else wire.DbCluster(fed_state=state)
                cond = wire.DbClusterCond(cluster_list=[cluster.name])
                connection.ask(Dbd.DBD_MODIFY_CLUSTERS, wire.DbdModifyClusters(cond, change))
                connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))
        except (UnreachableError, PersistentRpcError) as error:
            raise AccountingUnavailableError(f"request to the accounting daemon failed: {error}") from error

    def backlog(self) -> int:
        """Return the number of events that are queued for the accounting daemon."""
        return self._dbd_outbox.backlog

    def run_maintenance(self) -> bool:
        """Maintain the local store and deliver queued events to the daemon. Return whether work remains."""
        try:
            has_more = super().run_maintenance()
        finally:  # a damaged local store must not block delivery to the daemon
            is_behind = self._try_to_deliver()
        return has_more or is_behind

    def _try_to_deliver(self) -> bool:
        """Deliver queued events to the accounting daemon, and return whether more remain.

        On failure, disconnect and raise `AccountingUnavailableError`.
        """
        try:
            return self._deliver()
        except (UnreachableError, PersistentRpcError, OSError, StorageError) as error:
            self._disconnect()
            raise AccountingUnavailableError(f"request to the accounting daemon failed: {error}") from error

    def _deliver(self) -> bool:
        """As the leader, connect to the accounting daemon, copy its associations and send queued events.

        A follower only drops the events that the leader has delivered. Return True if more batches remain.
        """
        cluster = self._env.published.cluster
        if (addresses := accounting_addresses(self.config)) != self._addresses:
            self._addresses = addresses
            self._disconnect()
        if not self.is_leader or cluster.accounting.backend != "daemon":
            self._disconnect()
        elif self._connection is None:
            self._register()
        elif self.must_announce:
            self._announce_to_siblings(self._connection)
        if self._connection is not None:
            self._keep_registry_current(self._connection)
        self._record_restore()
        if not self._finish_pending_restore():
            return False
        if self._dbd_outbox.pending_batches == 1 or (
            self._connection is not None and not self._dbd_outbox.pending_batches
        ):
            self._dbd_outbox.seal_batch()
        for number, batch in self._dbd_outbox.oldest_batches().items():
            if not (self._deliver_missed(batch.after) and self._deliver_batch(batch)):
                return False
            self._delivered_upto = batch.upto
            self._dbd_outbox.mark_delivered(number)
        if self._connection is not None and self._registered_at is not None:
            self._resync_after_registration(self._connection, *self._registered_at)
        if self._connection is not None and self._tres_changed_at is not None:
            self._resend_down_nodes(self._connection, *self._tres_changed_at)
        return self._dbd_outbox.pending_batches > 1

    def _fill_gap(self, database: Database, after: int, upto: int) -> None:
        """Recover the audit records of the Raft entries `(after, upto]` from other controllers.

        The current state is no substitute for lost audit records.
        """
        self._recovery.fill_gap(database, after, upto, resynchronize=lambda database: None)

    def _resync_history(self, database: Database) -> None:
        """Record a backup restore for the daemon, then align the local history with the cluster state."""
        self._record_restore()  # while the store still records the restore
        super()._resync_history(database)

    def _record_restore(self) -> None:
        """Record once, on disk, that a backup restore must be reported to the accounting daemon.

        An import needs no record, because the daemon already knows its jobs.
        """
        if (at_s := self._restored_s) is None or self._last_old_batch is None or not self.is_leader:
            return
        cluster = self._env.published.cluster
        if cluster.accounting.backend == "daemon" and (cluster.reported_index or not cluster.imported_s):
            self._write_restore_marker(at_s, self._last_old_batch)
        self._last_old_batch = None

    def _write_restore_marker(self, at_s: int, last_old_batch: int) -> _RestoreMarker:
        """Save and return the record of a backup restore at `at_s`, with the current cluster state.

        `last_old_batch` numbers the last event batch queued before the restore. The file is compressed for the
        checksum, because a job missing from a damaged marker would be ended.
        """
        cluster = self._env.published.cluster
        restore = _RestoreMarker(
            at_s, cluster.reported_index, last_old_batch, event_types.encode_events(full_state_events(cluster, at_s))
        )
        content = zlib.compress(msgspec.msgpack.encode(restore), 1)
        write_atomically(make_directory(self.store.directory) / _RESTORE_MARKER_FILE, [content])
        return restore

    def _read_restore_marker(self, file: Path) -> _RestoreMarker:
        """Read the saved record of a backup restore that is yet to be reported to the accounting daemon.

        If it is corrupt, write a new one that treats the restore as happening now.
        """
        try:
            return msgspec.msgpack.decode(zlib.decompress(file.read_bytes()), type=_RestoreMarker)
        except (zlib.error, msgspec.DecodeError) as error:
            log.error(
                "backup restore marker is corrupt; accounting uses the current time as the end of "
                "the jobs that the restore removed",
                file=str(file),
                reason=str(error),
            )
            return self._write_restore_marker(int(time.time()), self._dbd_outbox.seal_batch())

    def _finish_pending_restore(self) -> bool:
        """Report a backup restore to the accounting daemon if possible. Return True once none is pending.

        The restore is skipped if another controller has delivered newer events in the meantime.
        """
        file = self.store.directory / _RESTORE_MARKER_FILE
        if not file.exists():
            return self._last_old_batch is None
        if self._connection is None:
            return False
        restore = self._read_restore_marker(file)
        if restore.reported_index == self._env.published.cluster.reported_index:
            self._send_restore_corrections(self._connection, restore)
        else:
            log.warning(
                "backup restore not reported to the accounting daemon, which already has records from after the restore"
            )
            self._drain_old_batches(restore.last_old_batch, lambda events: None)
        file.unlink()
        sync_directory(file.parent)
        return True

    def _send_restore_corrections(self, connection: PersistentConnection, restore: _RestoreMarker) -> None:
        """Send the daemon the events queued before a backup restore, then the corrections for the restore."""
        self._drain_old_batches(restore.last_old_batch, lambda events: self._send(connection, events))
        try:
            events = build_restore_corrections(
                connection.ask, self.local_cluster, event_types.decode_events(restore.state_events), restore.time_s
            )
        except PersistentRpcError as error:
            if error.code == Errno.ESLURM_DB_CONNECTION:
                raise
            log.error("cannot report the backup restore to the accounting daemon", reason=str(error))
            return  # retrying would block all later events
        self._send(connection, events)
        log.info("sent the accounting daemon corrections for the backup restore", reports=len(events))

    def _drain_old_batches(self, last: int, send: Callable[[list[AccountingEvent]], None]) -> None:
        """Pass the queued accounting event batches up to number `last` to `send`, and remove them.

        They come from a replaced Raft log, so their indexes mean nothing in the current one.
        """
        while old := {number: item for number, item in self._dbd_outbox.oldest_batches().items() if number <= last}:
            for number, batch in old.items():
                send([item for _, _, events in batch.entries for item in events])
                self._dbd_outbox.mark_delivered(number)
        self._dbd_outbox.reset_delivered_index()

    def _resend_down_nodes(self, connection: PersistentConnection, index: int, changed_s: int) -> None:
        """Resend the down nodes, because slurmdbd marks all nodes as up when the cluster's TRES change.

        The events are dated `changed_s`, so later node events stay in effect.
        """
        if self._delivered_upto >= index or not self._dbd_outbox.pending_batches:
            self._send(connection, down_node_events(self._env.published.cluster, changed_s))
            self._tres_changed_at = None

    def _resync_after_registration(self, connection: PersistentConnection, index: int, registered_s: int) -> None:
        """Send the cluster's TRES and any running jobs that the daemon lacks, once the earlier backlog is delivered.

        slurmdbd considers a cluster down from the moment its controller disconnects, and a restored or recreated
        database lacks running jobs.
        """
        if self._delivered_upto < index and self._dbd_outbox.pending_batches:
            return
        cluster, now_s, missing = self._env.published.cluster, int(time.time()), []
        reported = (job for job in map(cluster.jobs.__getitem__, cluster.active) if job.start_s < registered_s)
        with contextlib.suppress(PersistentRpcError):
            missing = find_unrecorded_jobs(connection.ask, self.local_cluster, reported)
        if events := [*job_state_events(cluster, missing, now_s)]:
            log.warning(
                "running jobs are missing from the accounting daemon; resending their records", jobs=len(missing)
            )
            events += job_text_events(cluster, missing, self._env.store.blobs.get)
        self._send(connection, [(Dbd.DBD_CLUSTER_TRES, cluster_tres_record(cluster, now_s)), *events])
        self._registered_at = None

    def _deliver_missed(self, index: int) -> bool:
        """Fetch the accounting events missing up to Raft index `index` from peers, and deliver them.

        Only the leader does so, while connected to the daemon. Return whether none are left.
        """
        while (done := max(self._delivered_upto, self._env.published.cluster.reported_index)) < index:
            if self._connection is None:
                return False
            missed = self._fetch_missed_batch(done, index)
            if not self._deliver_batch(missed):
                return False
            self._delivered_upto = missed.upto
        return True

    def _fetch_missed_batch(self, after: int, upto: int) -> EventBatch:
        """Fetch from peers the first batch of accounting events for the Raft entries `(after, upto]`.

        The batch is empty if its events were delivered or lost.
        """
        step = self._recovery.find_gap_source(self._dbd_outbox, after, upto)
        if isinstance(step, gaps.LostRange):
            log.info("no controller has accounting records for these log entries", after=after, upto=step.upto)
        return step if isinstance(step, EventBatch) else EventBatch(self.local_cluster, after, step.upto)

    def _deliver_batch(self, batch: EventBatch) -> bool:
        """Send a batch's unreported events to the daemon if connected, and commit the progress to Raft.

        Return whether none are left.
        """
        reported_index = self._env.published.cluster.reported_index
        new = [event for index, _, events in batch.entries if index > reported_index for event in events]
        if new and self._connection is not None:
            self._send(self._connection, new)
            index = min(batch.upto, self._env.published.cluster_index)
            return self._propose(AccountingAcked(index, now_s=int(time.time())))
        return not new

    def _connect(self) -> PersistentConnection:
        """Connect to the daemon from the controller's listen address, which it passes on to clients and siblings."""
        config, registered = self.config, self._connection
        version = NEWEST if registered is None else registered.version  # slurmdbd logs each version that it refuses
        return connect_to_accounting(
            accounting_addresses(config), self.local_cluster, self._env.authority.signer, config.slurmctld_host, version
        )

    def _register(self) -> None:
        """Connect and register with the accounting daemon, then fetch its associations and job DB indexes."""
        config, self._registered_at = self.config, (self._env.published.cluster_index, int(time.time()))
        connection = self._connection = self._connect()
        self._next_sync_s = 0.0
        try:
            connection.ask(Dbd.DBD_REGISTER_CTLD, wire.DbdRegisterCtld(1, 0, SELECT_CONS_TRES, config.slurmctld_port))
        except PersistentRpcError as error:
            if error.code >> 16 != RC_AS_CLUSTER_ID >> 16:
                raise
        self._sync_registry(connection)
        if connection.version >= Version.V24_11:
            with contextlib.suppress(PersistentRpcError):  # for example, the daemon does not know the cluster
                jobs = self._env.published.cluster.jobs.values()
                self._db_index_map |= fetch_db_index_map(connection.ask, self.local_cluster, jobs)
        log.info("registered with the accounting daemon", release=connection.version.name)

    def _announce_to_siblings(self, connection: PersistentConnection) -> None:
        """Make the daemon send this controller's address to its federation siblings.

        Before 24.11, slurmdbd announces feature changes but not registrations, so this sends a no-op feature change.
        """
        self.must_announce = False
        if connection.version < Version.V24_11:
            cond, change = (
                wire.DbClusterCond(cluster_list=[self.local_cluster]),
                wire.DbCluster(fed_feature_list=[_NOOP_FEATURE_CHANGE]),
            )
            connection.ask(Dbd.DBD_MODIFY_CLUSTERS, wire.DbdModifyClusters(cond, change))
            connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))

    def _keep_registry_current(self, connection: PersistentConnection) -> None:
        """Run the reads of the daemon's registry that are due."""
        if self._registry_sync.is_stale or time.monotonic() >= self._next_sync_s:
            self._sync_registry(connection)
        self._registry_sync.recheck()

    def _sync_registry(self, connection: PersistentConnection) -> None:
        """Register new TRES with the daemon, then copy its users, accounts and QOS into the cluster state."""
        self._next_sync_s, cached = time.monotonic() + REGISTRY_SYNC_INTERVAL_S, self._registry_sync.begin_full_copy()
        tracked = (
            name.partition("/") for name in tracked_names(self._env.published.cluster) if name not in cached.tres
        )
        if new := [wire.DbTresNoalloc(type=kind, name=name) for kind, _, name in tracked]:
            connection.ask(Dbd.DBD_ADD_TRES, wire.DbdTres(new))
        connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))
        self._registry_sync.copy_all(connection, cached)

    def _send(self, connection: PersistentConnection, events: Iterable[AccountingEvent]) -> None:
        """Send events to the daemon, and record whether it reports that the cluster's TRES changed."""
        messages: list[NestedMessage] = []
        change_times: list[int] = []
        for kind, record in events:
            if connection.version < Version.V24_11 and _is_resize(kind, record):
                change_times += _send_messages(connection, messages)  # these may create the job's record
                db_index = fetch_db_index(connection.ask, self.local_cluster, record.job_id, record.submit_time)
                messages = [NestedMessage(kind, replace(record, db_index=db_index))] if db_index else []
            else:
                messages.append(_to_dbd_message(kind, record, connection.version, self._db_index_map))
        if change_times := change_times + _send_messages(connection, messages):
            self._tres_changed_at = self._env.published.cluster_index, max(change_times)

    def _disconnect(self) -> None:
        """Close the connection to the accounting daemon, if there is one."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def close(self) -> None:
        """Close the local accounting store and the connection to the accounting daemon."""
        super().close()
        self._disconnect()


def _is_resize(kind: int, record: Any) -> bool:
    """Return whether an accounting event is a DBD_JOB_COMPLETE that marks the resize of a job."""
    return kind == Dbd.DBD_JOB_COMPLETE and bool(record.job_state & JobStateFlag.RESIZING)


def _send_messages(connection: PersistentConnection, messages: list[NestedMessage]) -> list[int]:
    """Send `messages` to the accounting daemon and commit them, consuming the list.

    Return the times of the TRES changes that the daemon saw. Raises PersistentRpcError if it rejects a message.
    """
    change_times = []
    while messages:
        try:
            packed = pack_messages(messages[:MESSAGES_PER_REQUEST], connection.version)
        except EncodeError:
            if len(encodable := [message for message in messages if _is_encodable(message, connection.version)]) == len(
                messages
            ):
                raise
            messages = encodable
            continue
        body = connection.ask(Dbd.DBD_SEND_MULT_MSG, packed)
        replies: list[Any] = [message.record for message in unpack_messages(body, connection.version)]
        for sent, reply in zip(messages, replies or [wire.PersistReply(rc=Errno.ESLURM_DB_CONNECTION)], strict=False):
            code = reply.return_code if isinstance(reply, wire.DbdIdRc) else reply.rc
            if code and code not in _CLUSTER_CHANGED_CODES:
                raise PersistentRpcError(
                    code, f"accounting record {type(sent.record).__name__} was rejected: {PersistentRpcError(code)}"
                )
            if code and isinstance(sent.record, wire.DbdClusterTres):
                change_times.append(sent.record.event_time)
        # slurmdbd stops after the first message with a nonzero code, so the rest must be sent again.
        del messages[: len(replies)]
    connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))
    return change_times


def _is_encodable(message: NestedMessage, version: int) -> bool:
    """Return whether a slurmdbd message can be encoded in this protocol version.

    If not, log that it is dropped so that it blocks nothing.
    """
    try:
        pack_messages([message], version)
    except EncodeError as error:
        job_id = getattr(message.record, "job_id", None)
        log.error(
            "accounting record cannot be encoded; dropping it",
            kind=type(message.record).__name__,
            job=job_id,
            reason=str(error),
        )
        return False
    return True


def _to_dbd_message(kind: int, record: Any, version: int, db_index_map: dict[int, int]) -> NestedMessage:
    """Convert an event to a slurmdbd message, with the `db_index` that this daemon expects."""
    if isinstance(record, JobText):
        text = record.content.decode(errors="surrogateescape"), record.digest
        return NestedMessage(
            Dbd.DBD_JOB_HEAVY, wire.DbdJobHeavy(None, None, *text) if record.is_script else wire.DbdJobHeavy(*text)
        )
    if not hasattr(record, "db_index"):
        return NestedMessage(kind, record)
    daemon_assigns_index = version < Version.V24_11
    db_index = 0 if daemon_assigns_index else db_index_map.get(record.db_index, record.db_index)
    return NestedMessage(kind, replace(record, db_index=db_index))
