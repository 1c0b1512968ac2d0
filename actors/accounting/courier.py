"""A controller whose accounts slurmdbd or flurmdbd keeps: the leader reports there, and copies the registry from there.

How far it has come goes into the log. Until then every controller keeps the reports, for it may be the next to lead.
One that went on from a snapshot has none of the time before, and asks the others when it leads.
After a restore the daemon hears first what waited from before it, then what it has undone, and only then what is new.
The audit trail, for which Slurm has no message, stays in each controller's own books.
"""

from __future__ import annotations

import contextlib
import threading
import time
import zlib
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import structlog
from msgspec.structs import replace

from actors.accounting.embedded import Embedded
from flurm.accounting import gaps, reports
from flurm.accounting.chronicle import census, census_of_jobs, texts_of
from flurm.accounting.chronicle.nodes import absences, resources
from flurm.accounting.errors import Away
from flurm.accounting.inherited import record_number, record_numbers, unknown_runs
from flurm.accounting.outbox import Outbox, Stretch
from flurm.accounting.registry.copying import differences, rows_of
from flurm.accounting.reports import Own, Report, Text
from flurm.accounting.undone import corrections
from flurm.config.accounting import daemon_addresses
from flurm.core.commands import Reported
from flurm.net.persistent import Connection, TurnedDown, connect
from flurm.net.rpc import Unreachable
from flurm.otp import SystemPort
from flurm.storage.errors import StorageError
from flurm.storage.files import make_directory, sync_directory, write_atomically
from protocol import messages as wire
from protocol.constants import SELECT_CONS_TRES, JobStateFlag, MessageType
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import FEDERATION_STATE_BASE, RC_AS_CLUSTER_ID, FederationState
from protocol.errno import Errno
from protocol.errors import EncodeError
from protocol.nested import Message, pack_messages, unpack_messages
from protocol.persist import Form
from protocol.versions import Version

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database

__all__ = ["Courier"]

AT_ONCE = 500
COPY_S = 60.0
"""The daemon says when its registry changes; that may get lost."""
NEW_USERS_S = 1.0
"""How long a copy waits for the uids of its new users; without one a user is still found by his name."""
_RESTORE = "restore"
_NONE = "-no feature is called so"
_NEWS = (
    MessageType.ACCOUNTING_FIRST_REG,
    MessageType.ACCOUNTING_TRES_CHANGE_DB,
    MessageType.ACCOUNTING_NODES_CHANGE_DB,
)

log = structlog.get_logger(__name__)


class _Restore(msgspec.Struct):
    """In a file until the daemon has been told of it, which may be away for any time."""

    time_s: int
    reported_index: int
    last_before: int
    """The number of the last stretch that is of the log which was replaced."""
    census: bytes


class Courier(Embedded):
    """The only ones who connect to it are daemons with news."""

    form = Form.CONTROLLER
    _resized: tuple[int, int] | None = None
    """The entry and the time at which the daemon has found the cluster changed, until it has heard of nodes again."""
    _last_before: int | None = None
    """`_Restore.last_before`, from the start after a restore until that is written."""

    def __init__(self, system: SystemPort[Any]) -> None:
        super().__init__(system)
        self._to_send = Outbox(self.books.directory / "unsent", self.own_cluster)
        self.outboxes = (self.books.outbox, self._to_send)
        self._connection: Connection | None = None
        self._addresses: list[tuple[str, int]] = []
        """Where the configuration had the daemon at the last look."""
        self._copy_at_s = 0.0
        self._copied = threading.Event()
        self._inherited: dict[int, int] = {}
        self._done_upto = 0
        """Up to this entry nothing is left to report."""
        self._registered: tuple[int, int] | None = None
        """The entry and the time of a registration, until the daemon has been brought up to date."""
        if self._restored_s is not None:
            self._last_before = self._to_send.close()
            self._to_send.reset_delivered_index()
        elif self._lacks_a_log():  # what waits here is the others' to report, or undone
            self._forget_upto(self._to_send.close(), lambda told: None)
            (self.books.directory / _RESTORE).unlink(missing_ok=True)

    def note(self, index: int, time_s: int, told: list[Report]) -> None:
        self.books.outbox.add(index, time_s, [each for each in told if each[0] == Own.DEED])
        self._to_send.add(index, time_s, [each for each in told if each[0] != Own.DEED])

    def hear_of_changes(self) -> None:
        """Who has added a user finds him known here, as a rule, when sacctmgr returns."""
        self._copied.clear()
        self._copy_at_s = 0.0
        self._copied.wait(2)
        self._copy_at_s = 0.0  # of coordinators slurmdbd tells only once it has been answered

    def has_drained(self, *, leaves: bool) -> None:
        own = self.registry().sites[self.own_cluster]
        try:
            with self._connect() as connection:
                state = own.fed_state & ~FEDERATION_STATE_BASE | FederationState.INACTIVE
                change = wire.DbCluster(fed_name="") if leaves else wire.DbCluster(fed_state=state)
                which = wire.DbClusterCond(cluster_list=[own.name])
                connection.ask(Dbd.DBD_MODIFY_CLUSTERS, wire.DbdModifyClusters(which, change))
                connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))
        except (Unreachable, TurnedDown) as error:
            raise Away(f"request to the accounting daemon failed: {error}") from error

    def backlog(self) -> int:
        return self._to_send.backlog

    def go_on(self) -> bool:
        try:
            has_more = super().go_on()
        finally:  # its own books may be damaged, and are nothing to the daemon
            is_behind = self._try_to_deliver()
        return has_more or is_behind

    def _try_to_deliver(self) -> bool:
        try:
            return self._deliver()
        except (Unreachable, TurnedDown, OSError, StorageError) as error:
            self._hang_up()
            raise Away(f"request to the accounting daemon failed: {error}") from error

    def _deliver(self) -> bool:
        cluster = self._env.published.cluster
        if (addresses := daemon_addresses(self.config)) != self._addresses:
            self._addresses = addresses
            self._hang_up()
        if not self.leads or cluster.accounting.keeper != "daemon":
            self._hang_up()
        elif self._connection is None:
            self._register()
        elif self.is_missed:
            self._have_siblings_told(self._connection)
        if self._connection is not None and time.monotonic() >= self._copy_at_s:
            self._copy_registry(self._connection)
        self._note_restore()
        if not self._has_told_of_restore():
            return False
        if self._to_send.waiting == 1 or (self._connection is not None and not self._to_send.waiting):
            self._to_send.close()
        for number, stretch in self._to_send.oldest().items():
            if not (self._is_done_upto(stretch.after) and self._is_delivered(stretch)):
                return False
            self._done_upto = stretch.upto
            self._to_send.taken(number)
        if self._connection is not None and self._registered is not None:
            self._bring_up_to_date(self._connection, *self._registered)
        if self._connection is not None and self._resized is not None:
            self._tell_of_absences(self._connection, *self._resized)
        return self._to_send.waiting > 1

    def _bring(self, database: Database, after: int, upto: int) -> None:
        """Fill a gap in the audit trail. The current state is no substitute for lost audit records."""
        self._recovery.fill_gap(database, after, upto, resynchronize=lambda database: None)

    def _take_census(self, database: Database) -> None:
        self._note_restore()  # while the books still say that there was one
        super()._take_census(database)

    def _note_restore(self) -> None:
        """Not for an import, of which the daemon knows all."""
        if (at_s := self._restored_s) is None or self._last_before is None or not self.leads:
            return
        cluster = self._env.published.cluster
        if cluster.accounting.keeper == "daemon" and (cluster.reported_index or not cluster.imported_s):
            self._write_restore(at_s, self._last_before)
        self._last_before = None

    def _write_restore(self, at_s: int, last_before: int) -> _Restore:
        """Compressed for the checksum: a census that has lost a job would end it."""
        cluster = self._env.published.cluster
        restore = _Restore(at_s, cluster.reported_index, last_before, reports.encode(census(cluster, at_s)))
        content = zlib.compress(msgspec.msgpack.encode(restore), 1)
        write_atomically(make_directory(self.books.directory) / _RESTORE, [content])
        return restore

    def _read_restore(self, file: Path) -> _Restore:
        """Where the file is damaged, the restore counts as of now, and all that waits as from before it."""
        try:
            return msgspec.msgpack.decode(zlib.decompress(file.read_bytes()), type=_Restore)
        except (zlib.error, msgspec.DecodeError) as error:
            log.error(
                "backup restore marker is corrupt; accounting uses the current time as the end of "
                "the jobs that the restore removed",
                file=str(file),
                reason=str(error),
            )
            return self._write_restore(int(time.time()), self._to_send.close())

    def _has_told_of_restore(self) -> bool:
        """Or there is none to tell of. It is too late where another controller has reported meanwhile."""
        file = self.books.directory / _RESTORE
        if not file.exists():
            return self._last_before is None
        if self._connection is None:
            return False
        restore = self._read_restore(file)
        if restore.reported_index == self._env.published.cluster.reported_index:
            self._tell_of_restore(self._connection, restore)
        else:
            log.warning(
                "backup restore not reported to the accounting daemon, which already has records from after the restore"
            )
            self._forget_upto(restore.last_before, lambda told: None)
        file.unlink()
        sync_directory(file.parent)
        return True

    def _tell_of_restore(self, connection: Connection, restore: _Restore) -> None:
        self._forget_upto(restore.last_before, lambda told: self._send(connection, told))
        try:
            told = corrections(connection.ask, self.own_cluster, reports.decode(restore.census), restore.time_s)
        except TurnedDown as answer:
            if answer.number == Errno.ESLURM_DB_CONNECTION:
                raise
            log.error("cannot report the backup restore to the accounting daemon", reason=str(answer))
            return  # else nothing would ever be reported again
        self._send(connection, told)
        log.info("sent the accounting daemon corrections for the backup restore", reports=len(told))

    def _forget_upto(self, last: int, send: Callable[[list[Report]], None]) -> None:
        """Stretches of the replaced log, whose entries have numbers that mean nothing in this one."""
        while old := {number: each for number, each in self._to_send.oldest().items() if number <= last}:
            for number, stretch in old.items():
                send([each for _, _, told in stretch.entries for each in told])
                self._to_send.taken(number)
        self._to_send.reset_delivered_index()

    def _tell_of_absences(self, connection: Connection, index: int, resized_s: int) -> None:
        """slurmdbd takes all nodes to be back when the cluster's resources change. What it has heard since stays."""
        if self._done_upto >= index or not self._to_send.waiting:
            self._send(connection, absences(self._env.published.cluster, resized_s))
            self._resized = None

    def _bring_up_to_date(self, connection: Connection, index: int, registered_s: int) -> None:
        """Once all has been delivered that waited at the registration. slurmdbd takes a cluster for down from when its
        controller hangs up; and a database that was restored, or made anew, lacks jobs whose ends are still to come."""
        if self._done_upto < index and self._to_send.waiting:
            return
        cluster, now_s, missing = self._env.published.cluster, int(time.time()), []
        reported = (job for job in map(cluster.jobs.__getitem__, cluster.active) if job.start_s < registered_s)
        with contextlib.suppress(TurnedDown):
            missing = unknown_runs(connection.ask, self.own_cluster, reported)
        if told := [*census_of_jobs(cluster, missing, now_s)]:
            log.warning(
                "running jobs are missing from the accounting daemon; resending their records", jobs=len(missing)
            )
            told += texts_of(cluster, missing, self._env.store.blobs.get)
        self._send(connection, [(Dbd.DBD_CLUSTER_TRES, resources(cluster, now_s)), *told])
        self._registered = None

    def _is_done_upto(self, index: int) -> bool:
        """The leader delivers what others still have of the entries that it has missed."""
        while (done := max(self._done_upto, self._env.published.cluster.reported_index)) < index:
            if self._connection is None:
                return False
            missed = self._missed(done, index)
            if not self._is_delivered(missed):
                return False
            self._done_upto = missed.upto
        return True

    def _missed(self, after: int, upto: int) -> Stretch:
        step = self._recovery.next_step(self._to_send, after, upto)
        if isinstance(step, gaps.Lost):
            log.info("no controller has accounting records for these log entries", after=after, upto=step.upto)
        return step if isinstance(step, Stretch) else Stretch(self.own_cluster, after, step.upto)

    def _unsent(self, payload: bytes) -> bytes:
        """Answer a leader of an older release with the first queued records in a range of log entries."""
        after, upto = msgspec.msgpack.decode(payload, type=tuple[int, int])
        while (batch := self._to_send.first_within(after, upto)) and not batch.entries:
            after = batch.upto
        entries = batch.entries if batch else []
        return msgspec.msgpack.encode([(index, reports.encode(records)) for index, _, records in entries])

    def _is_delivered(self, stretch: Stretch) -> bool:
        known = self._env.published.cluster.reported_index
        new = [each for index, _, told in stretch.entries if index > known for each in told]
        if new and self._connection is not None:
            self._send(self._connection, new)
            index = min(stretch.upto, self._env.published.cluster_index)
            return self._propose(Reported(index, now_s=int(time.time())))
        return not new

    def _connect(self) -> Connection:
        """From the address at which this controller listens: the daemon gives out that one to clients and siblings."""
        config = self.config
        return connect(daemon_addresses(config), self.own_cluster, self._env.authority.signer, config.slurmctld_host)

    def _register(self) -> None:
        config, self._registered = self.config, (self._env.published.cluster_index, int(time.time()))
        connection = self._connection = self._connect()
        self._copy_at_s = 0.0
        try:
            connection.ask(Dbd.DBD_REGISTER_CTLD, wire.DbdRegisterCtld(1, 0, SELECT_CONS_TRES, config.slurmctld_port))
        except TurnedDown as answer:
            if answer.number >> 16 != RC_AS_CLUSTER_ID >> 16:
                raise
        self._copy_registry(connection)
        if connection.version >= Version.V24_11:
            with contextlib.suppress(TurnedDown):  # as when it does not know the cluster
                jobs = self._env.published.cluster.jobs.values()
                self._inherited |= record_numbers(connection.ask, self.own_cluster, jobs)
        log.info("registered with the accounting daemon", release=connection.version.name)

    def _have_siblings_told(self, connection: Connection) -> None:
        """An older slurmdbd tells them of no registration, but of any change of features: so of one that is none."""
        self.is_missed = False
        if connection.version < Version.V24_11:
            which, change = (
                wire.DbClusterCond(cluster_list=[self.own_cluster]),
                wire.DbCluster(fed_feature_list=[_NONE]),
            )
            connection.ask(Dbd.DBD_MODIFY_CLUSTERS, wire.DbdModifyClusters(which, change))
            connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))

    def _copy_registry(self, connection: Connection) -> None:
        self._copy_at_s, known = time.monotonic() + COPY_S, self.registry()
        tracked = (
            name.partition("/") for name in self._env.published.cluster.accounting.tracked if name not in known.tres
        )
        if new := [wire.DbTresNoalloc(type=kind, name=name) for kind, _, name in tracked]:
            connection.ask(Dbd.DBD_ADD_TRES, wire.DbdTres(new))
        connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))
        uids_of = partial(self._uids.of_new, wait_s=NEW_USERS_S)
        rows = differences(known, list(rows_of(connection.ask, self.own_cluster, uids_of, known)))
        for first in range(0, len(rows), 20 * AT_ONCE):
            if not self.commit(self.registry().version, rows[first : first + 20 * AT_ONCE], ()):
                self._copy_at_s = 0.0
        if self._copy_at_s:  # else something has changed while it was read
            self._copied.set()

    def _send(self, connection: Connection, told: Iterable[Report]) -> None:
        lot: list[Message] = []
        news: list[int] = []
        for kind, record in told:
            if connection.version < Version.V24_11 and _is_resize(kind, record):
                news += _hand_over(connection, lot)  # the record may be among these
                number = record_number(connection.ask, self.own_cluster, record.job_id, record.submit_time)
                lot = [Message(kind, replace(record, db_index=number))] if number else []
            else:
                lot.append(_message(kind, record, connection.version, self._inherited))
        if news := news + _hand_over(connection, lot):
            self._resized = self._env.published.cluster_index, max(news)

    def _hang_up(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def close(self) -> None:
        super().close()
        self._hang_up()


def _is_resize(kind: int, record: Any) -> bool:
    return kind == Dbd.DBD_JOB_COMPLETE and bool(record.job_state & JobStateFlag.RESIZING)


def _hand_over(connection: Connection, rest: list[Message]) -> list[int]:
    """slurmdbd answers up to the first that it has anything to say about. Returns the times of those reports of the
    cluster's resources that were news to it."""
    news = []
    while rest:
        try:
            packed = pack_messages(rest[:AT_ONCE], connection.version)
        except EncodeError:
            if len(fitting := [each for each in rest if _fits(each, connection.version)]) == len(rest):
                raise
            rest = fitting
            continue
        body = connection.ask(Dbd.DBD_SEND_MULT_MSG, packed)
        answers: list[Any] = [each.record for each in unpack_messages(body, connection.version)]
        for sent, answer in zip(rest, answers or [wire.PersistReply(rc=Errno.ESLURM_DB_CONNECTION)], strict=False):
            code = answer.return_code if isinstance(answer, wire.DbdIdRc) else answer.rc
            if code and code not in _NEWS:
                raise TurnedDown(
                    code, f"accounting record {type(sent.record).__name__} was rejected: {TurnedDown(code)}"
                )
            if code and isinstance(sent.record, wire.DbdClusterTres):
                news.append(sent.record.event_time)
        del rest[: len(answers)]
    connection.ask(Dbd.DBD_FINI, wire.DbdFini(commit=1))
    return news


def _fits(message: Message, version: int) -> bool:
    """One that the wire cannot hold is told in the log, and keeps no later report waiting."""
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


def _message(kind: int, record: Any, version: int, inherited: dict[int, int]) -> Message:
    if isinstance(record, Text):
        text = record.content.decode(errors="surrogateescape"), record.digest
        return Message(
            Dbd.DBD_JOB_HEAVY, wire.DbdJobHeavy(None, None, *text) if record.is_script else wire.DbdJobHeavy(*text)
        )
    if not hasattr(record, "db_index"):
        return Message(kind, record)
    is_for_the_daemon_to_give = version < Version.V24_11
    number = 0 if is_for_the_daemon_to_give else inherited.get(record.db_index, record.db_index)
    return Message(kind, replace(record, db_index=number))
