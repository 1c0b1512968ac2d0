"""Turns accounting events into history rows. Changes to a row within a transaction are merged and written once.

An event identifies its job row by submit time. A resized job continues in a new row, whose submit time is the time of
the resize, and slurmctld's events then name the wrong row. The ends of the old row and of its steps carry the new time.
Before 26.05, the start of the new row carries the original time, with the new one as its eligible time.
"""

from collections import defaultdict
from collections.abc import Iterable
from itertools import count
from typing import Any

import msgspec
import sqlalchemy as sa

from flurm.accounting.event_types import AccountingEvent, AuditRecord, JobAmendment, JobText
from flurm.accounting.history import rows
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import check_packet_size, columns_equal, upsert
from flurm.accounting.history.job_filter import in_numbers
from flurm.accounting.history.schema import NEVER
from flurm.core.records.enums import JobState
from protocol import messages as wire
from protocol.constants import INFINITE, JOB_STATE_BASE, MAX_NORMAL_STEP, NO_VAL, NO_VAL64, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import NodeStateChange

_PRIMARY_KEYS = {table: table.primary_key.columns.keys() for table in t.HISTORY_TABLES}
_RESIZING = int(JobStateFlag.RESIZING)
_PENDING_AND_COMPLETING = JobState.PENDING | int(JobStateFlag.COMPLETING)
_BASE_AND_COMPLETING = JOB_STATE_BASE | int(JobStateFlag.COMPLETING)
_HAS_RUN = (t.jobs.c.start > 0) & (t.jobs.c.db_index != 0)
"""Matches job rows that have started and were described by a start event."""
_NOT_ENDED = {"end": NEVER, "end_state": 0, "exitcode": 0, "requid": INFINITE}
_MAX_DEFERRED_STEP_ENDS = 2000


class EventWriter:
    """A writer of one cluster's accounting events within a database transaction.

    Creating it locks out other writers by locking the row that tracks the cluster's Raft log position and usage rollup.
    Call `finish` before the commit.
    """

    def __init__(self, connection: sa.Connection, cluster: str) -> None:
        """Lock and read the row that tracks a cluster's Raft log position and usage rollup.

        The row is created if it is missing. The lock lasts for `connection`'s transaction, in which accounting events
        are then written.
        """
        self._connection, self._cluster = connection, cluster
        self._buffered_rows: dict[sa.Table, dict[tuple[Any, ...], rows.Row]] = defaultdict(dict)
        self._array_submit_times: dict[tuple[int, int], int] = {}
        self._changed_waits: dict[tuple[int, int], int] = {}
        """The eligible times of the buffered pending jobs that may change past usage, by job ID and submit time."""
        self._derived_exit_codes: list[dict[str, int]] = []
        self._deferred_step_ends: dict[tuple[Any, ...], rows.Row] = {}
        """Ends of steps that may have started before a resize.

        They are written last, so a later end must replace them here.
        """
        upsert(connection, t.progress, [{"cluster": cluster}])
        progress = connection.execute(t.progress.select().where(columns_equal(t.progress, cluster=cluster))).one()
        self.position, self.time_s, self.rolled_until = progress.position, progress.time, progress.rolled_until

    def has_applied(self, index: int, time_s: int) -> bool:
        """Return whether the accounting events of this Raft log entry have already been written.

        An entry with an old index but a newer time than any seen belongs to another log: the cluster was reset or
        restored from a backup.
        """
        return 0 < index <= self.position and time_s <= self.time_s

    def apply(self, events: Iterable[AccountingEvent], index: int = 0, time_s: int = 0) -> None:
        """Apply the accounting events of Raft log entry `index` to the database. Rows may be buffered.

        `index` is 0 for events from outside the log.
        """
        self.position, self.time_s = index or self.position, max(time_s, self.time_s)
        event_list = list(events)
        already_ended = {_completion_job_key(record) for _, record in event_list if self._is_stale_node_failure(record)}
        for serial, (kind, record) in enumerate(event_list):
            if not (already_ended and _completion_job_key(record) in already_ended):
                self._apply_event(kind, record, serial)

    def finish(self) -> None:
        """Write the buffered accounting rows and store the cluster's Raft log position and rollup time."""
        self._flush()
        self._update(t.progress, sa.true(), time=self.time_s, rolled_until=self.rolled_until)

    def _apply_event(self, kind: int, record: Any, serial: int) -> None:
        """Turn one accounting event of type `kind` into database changes, which may be buffered.

        `serial` is the event's position within its log entry, which keeps sacctmgr transaction rows distinct.
        """
        match record:
            case wire.DbdJobStart():
                self._apply_job_start(record)
            case wire.DbdJobComplete() if record.job_state & _RESIZING and record.submit_time == record.end_time:
                self._end_before_resize(record)
            case wire.DbdJobComplete():
                self._buffer_row(t.jobs, rows.job_end_row(record), record.end_time)
                self._update_derived_exit_code(record.job_id, record.submit_time, record.derived_ec)
            case wire.DbdStepStart():
                self._buffer_row(t.steps, rows.step_start_row(record))
            case wire.DbdStepComplete():
                self._end_step(record)
            case wire.DbdJobSuspend():
                self._apply_suspend(record)
            case wire.DbdNodeState(new_state=NodeStateChange.DOWN):
                values = {"state": record.state, "reason": record.reason, "tres_str": record.tres_str}
                self._record_node_event(
                    record.hostlist or "?", record.event_time, values | {"reason_uid": record.reason_uid}
                )
            case wire.DbdNodeState(new_state=NodeStateChange.UP):
                self._record_node_event(record.hostlist or "?", record.event_time, None)
            case wire.DbdClusterTres() if kind == Dbd.DBD_FLUSH_JOBS:
                self.cancel_jobs(t.jobs.c.submit <= record.event_time, record.event_time)
            case wire.DbdClusterTres():
                resources = {"tres_str": record.tres_str, "cluster_nodes": record.cluster_nodes}
                self._record_node_event("", record.event_time, resources | {"reason": "Cluster Registered TRES"})
            case wire.DbReservation():
                self._apply_reservation(kind, record)
            case wire.DbTxn():
                row = msgspec.structs.asdict(record)
                row |= {"time": row.pop("timestamp"), "serial": serial}
                self._buffer_row(t.transactions, row)
            case JobAmendment():
                self._flush()
                key = {"cluster": record.cluster, "jobid": record.jobid, "submit": record.submit}
                self._buffer_row(
                    t.jobs, key | record.values, record.submit if record.values.keys() & {"end", "wckey"} else 0
                )
            case AuditRecord():
                self._buffer_row(t.audit, msgspec.structs.asdict(record) | {"entry": self.position})
            case JobText():
                check_packet_size(self._connection, record.content)
                self._buffer_row(t.texts, {"digest": record.digest, "content": record.content, "time": self.time_s})

    def _apply_job_start(self, record: wire.DbdJobStart) -> None:
        """Buffer the row for a DBD_JOB_START record, correcting its submit time after a resize."""
        # slurmctld keeps a requeued job's old submit time until its nodes are cleaned up. Until then its pending events
        # name the row of the finished run. They are sent again under the new time.
        if record.job_state & _BASE_AND_COMPLETING == _PENDING_AND_COMPLETING:
            if self._select(t.jobs, columns_equal(t.jobs, jobid=record.job_id, submit=record.submit_time) & _HAS_RUN):
                return
            record = msgspec.structs.replace(record, eligible_time=record.submit_time)
        if self._belongs_to_resized_row(record):
            record = msgspec.structs.replace(record, submit_time=record.eligible_time, start_time=record.eligible_time)
        row = rows.job_start_row(record)
        if record.job_state & _RESIZING:
            earlier = columns_equal(t.jobs, jobid=record.job_id, end=NEVER) & (t.jobs.c.submit < record.submit_time)
            self._update(t.jobs, earlier, end=record.submit_time, end_state=_RESIZING)
        # slurmctld may report one record, such as an array's last task, with two submit times. The last wins.
        if record.array_job_id == record.job_id:
            self._array_submit_times[record.job_id, row["db_index"]] = record.submit_time
        self._buffer_row(t.jobs, row, row.get("start") or 0)
        if not row.get("start"):
            self._changed_waits[record.job_id, record.submit_time] = row["eligible"]

    def _move_earlier_runs(self, started: dict[tuple[int, int], rows.Row]) -> None:
        """Move finished job runs to an earlier submit time when new runs reuse their database keys.

        `started` maps (job id, submit time) to the new runs' rows. A controller restored from a backup reruns jobs that
        have run since, under the same submit time. An event for a pending job never moves a row.
        """
        job = t.jobs.c
        ids = in_numbers(job.jobid, (job_id for job_id, _ in started))
        query = sa.select(
            job.jobid, job.submit, job.eligible, job.start, job.end, job.end_state, job.req_cpus, job.resvid
        )
        existing = self._connection.execute(query.where(ids, job.cluster == self._cluster)).all()
        used_keys = {*started, *((item.jobid, item.submit) for item in existing)}
        for old in existing:
            if not (new := started.get((old.jobid, old.submit))):
                continue
            if _is_same_wait(new, old):
                self._changed_waits.pop((old.jobid, old.submit), None)
            if not _is_different_run(new, old):
                if old.start and old.eligible and new["state"] == JobState.PENDING:
                    new["eligible"] = old.eligible  # the event describes a past wait or the next run's
            elif not old.start:  # it ended while pending, so there is no run to keep
                new |= _NOT_ENDED | new
            else:
                free_s = next(item for item in count(old.submit, -1) if (old.jobid, item) not in used_keys)
                used_keys.add((old.jobid, free_s))
                for table in (t.jobs, t.steps, t.suspensions):
                    where = columns_equal(table, cluster=self._cluster, jobid=old.jobid, submit=old.submit)
                    self._connection.execute(table.update().where(where).values(submit=free_s, position=self.position))

    def _belongs_to_resized_row(self, record: wire.DbdJobStart) -> bool:
        """Return whether a DBD_JOB_START describes a job after a resize but has the original submit time."""
        if record.job_state & _RESIZING:
            return record.submit_time < record.eligible_time < NO_VAL
        if record.job_state and record.nodes and record.start_time < record.eligible_time:
            return bool(self._select(t.jobs, columns_equal(t.jobs, jobid=record.job_id, submit=record.eligible_time)))
        return False

    def _is_stale_node_failure(self, record: object) -> bool:
        """Return whether this is a NODE_FAIL completion for a run whose real end is already stored.

        A controller restored from a backup sends these when it does not find the job on its nodes.
        """
        if not isinstance(record, wire.DbdJobComplete) or record.job_state != JobState.NODE_FAIL:
            return False
        run = columns_equal(t.jobs, jobid=record.job_id, submit=record.submit_time) & (t.jobs.c.end_state != _RESIZING)
        return bool(self._select(t.jobs, run & (t.jobs.c.start > 0) & (t.jobs.c.end < record.end_time)))

    def _end_before_resize(self, record: wire.DbdJobComplete) -> None:
        """End the job's pre-resize row, which the start of the next row may already have ended."""
        row = rows.job_end_row(record)
        row.pop("tres_alloc_str", None)  # wrong for this row after two resizes in one second
        for stored in self._select(
            t.jobs, columns_equal(t.jobs, jobid=record.job_id) & (t.jobs.c.end >= record.end_time)
        ):
            if stored.submit < record.end_time:
                self._buffer_row(t.jobs, row | {"submit": stored.submit}, record.end_time)

    def _end_step(self, record: wire.DbdStepComplete) -> None:
        """Buffer a step's completion, deferring it if the step may have started before a resize."""
        row = rows.step_end_row(record) | {"cluster": self._cluster}
        key = _primary_key(t.steps, row)
        if key in self._deferred_step_ends or (
            record.start_time <= record.job_submit_time and key not in self._buffered_rows[t.steps]
        ):
            self._deferred_step_ends[key] = row
        else:
            self._buffer_row(t.steps, row)
        if record.step_id.step_id < MAX_NORMAL_STEP:
            self._update_derived_exit_code(record.step_id.job_id, record.job_submit_time, record.exit_code)
        if len(self._deferred_step_ends) >= _MAX_DEFERRED_STEP_ENDS:
            self._flush()

    def _flush_deferred_step_ends(self) -> None:
        """Write the deferred step completions, each under the job row in which the step started."""
        ends, self._deferred_step_ends = list(self._deferred_step_ends.values()), {}
        resized = columns_equal(t.jobs, end_state=_RESIZING) & t.jobs.c.jobid.in_({item["jobid"] for item in ends})
        ids = {item.jobid for item in self._select(t.jobs, resized)}
        for row in ends:
            if row["jobid"] in ids:
                same = columns_equal(t.steps, jobid=row["jobid"], step=row["step"], component=row["component"])
                started = self._select(t.steps, same & (t.steps.c.submit <= row["submit"]))
                row["submit"] = max((item.submit for item in started), default=row["submit"])
            self._buffer_row(t.steps, row)
        self._flush()

    def _buffer_row(self, table: sa.Table, row: rows.Row, affects_usage_from_s: int = 0) -> None:
        """Merge column values into the pending write of the accounting row with the same primary key.

        If `affects_usage_from_s` is nonzero, usage from that time on is rolled up again.
        """
        row["position"] = self.position
        if table is not t.transactions:
            row.setdefault("cluster", self._cluster)
        self._buffered_rows[table].setdefault(_primary_key(table, row), {}).update(row)
        self._invalidate_rollup(affects_usage_from_s)

    def _update_derived_exit_code(self, job_id: int, submit_s: int, status: int) -> None:
        """Queue raising a job's derived exit code, the highest of its steps' codes, to `status`."""
        if 0 < status < NO_VAL:
            self._derived_exit_codes.append({"job": job_id, "queued": submit_s, "status": status})

    def _invalidate_rollup(self, from_s: int) -> None:
        """Mark usage from `from_s` onward to be rolled up again. 0 has no effect."""
        self.rolled_until = min(self.rolled_until, from_s or NEVER)

    def _flush(self) -> None:
        """Write all buffered rows and deferred updates to the database."""
        if started := [row for row in self._buffered_rows[t.jobs].values() if "db_index" in row]:  # start events only
            self._move_earlier_runs({(row["jobid"], row["submit"]): row for row in started})
        while self._changed_waits:
            self._invalidate_rollup(self._changed_waits.popitem()[1])
        while self._buffered_rows:
            table, buffered = self._buffered_rows.popitem()
            upsert(self._connection, table, buffered.values())
        while self._array_submit_times:
            (job_id, index), submit_s = self._array_submit_times.popitem()
            same = columns_equal(t.jobs, cluster=self._cluster, jobid=job_id, db_index=index, start=0, end_state=0)
            self._connection.execute(t.jobs.delete().where(same, t.jobs.c.submit != submit_s))
        if self._derived_exit_codes:
            job = columns_equal(t.jobs, cluster=self._cluster, jobid=sa.bindparam("job"), submit=sa.bindparam("queued"))
            lower = t.jobs.update().where(job, t.jobs.c.derived_ec < sa.bindparam("status"))
            self._connection.execute(
                lower.values(derived_ec=sa.bindparam("status"), position=self.position), self._derived_exit_codes
            )
            self._derived_exit_codes = []
        if self._deferred_step_ends:
            self._flush_deferred_step_ends()

    def _select(self, table: sa.Table, where: Any) -> list[sa.Row[Any]]:
        """Flush the buffer and return this cluster's matching rows."""
        self._flush()
        return list(self._connection.execute(table.select().where(where, table.c.cluster == self._cluster)))

    def _update(self, table: sa.Table, where: Any, **values: Any) -> None:
        """Flush the buffer and update this cluster's matching rows."""
        self._flush()
        statement = table.update().where(where, table.c.cluster == self._cluster)
        self._connection.execute(statement.values(position=self.position, **values))

    def cancel_jobs(self, where: Any, now_s: int) -> None:
        """Mark the matching unfinished jobs, which the controller no longer knows, as cancelled at `now_s`."""
        self._update(t.jobs, where & (t.jobs.c.end == NEVER), end=now_s, end_state=int(JobState.CANCELLED))
        self._invalidate_rollup(now_s)

    def _apply_suspend(self, record: wire.DbdJobSuspend) -> None:
        """Open or close a suspension period and update the job's state and total suspended time."""
        job, now_s = {"jobid": record.job_id, "submit": record.submit_time}, record.suspend_time
        where, state = columns_equal(t.suspensions, **job), record.job_state & JOB_STATE_BASE
        if state == JobState.SUSPENDED:
            self._buffer_row(t.suspensions, job | {"start": now_s})
        else:
            self._update(
                t.suspensions, where & (t.suspensions.c.end == NEVER) & (t.suspensions.c.start <= now_s), end=now_s
            )
        seconds = sum(
            suspension.end - suspension.start
            for suspension in self._select(t.suspensions, where)
            if suspension.end != NEVER
        )
        self._buffer_row(t.jobs, job | {"state": state, "suspended": seconds}, now_s)

    def _record_node_event(self, node: str, now_s: int, values: rows.Row | None) -> None:
        """End a node's open event (`sacctmgr show event`) and start one with the column `values`.

        Nothing happens if the values are unchanged. An empty `node` means the cluster. If `values` is None, the node is
        up and no event starts.
        """
        ongoing = self._select(t.events, (t.events.c.node_name == node) & (t.events.c.end > now_s))
        if values and any(event.start <= now_s and values.items() <= event._asdict().items() for event in ongoing):
            return
        for event in ongoing:
            if event.end == NEVER:
                self._buffer_row(
                    t.events, {"node_name": node, "start": event.start, "end": max(now_s, event.start)}, now_s
                )
        if values:
            self._buffer_row(t.events, values | {"node_name": node, "start": now_s, "end": NEVER}, now_s)

    def _apply_reservation(self, kind: int, record: wire.DbReservation) -> None:
        """Apply a reservation's addition, modification or removal.

        A reservation that changes after its start continues in a new row. A modification carries only the changed
        fields.
        """
        existing = self._select(t.reservations, t.reservations.c.id == record.id) if kind != Dbd.DBD_ADD_RESV else []
        # Moving the start time leaves a zero-length row behind, which may be the latest one.
        row = max(existing, key=lambda stored: (stored.start < stored.end, stored.start))._asdict() if existing else {}
        if row:
            until_s = record.time_start_prev if kind == Dbd.DBD_REMOVE_RESV else record.time_start
            has_begun = row["start"] <= (until_s if kind == Dbd.DBD_REMOVE_RESV else min(until_s, self.time_s))
            self._buffer_row(
                t.reservations, row | {"end": min(row["end"], until_s) if has_begun else row["start"]}, until_s
            )
        if kind != Dbd.DBD_REMOVE_RESV:
            values = {
                name: getattr(record, name) for name in ("name", "assocs", "nodes", "node_inx", "tres_str", "comment")
            }
            row |= {name: value for name, value in values.items() if value is not None}
            row |= {"flags": t.to_signed(record.flags)} if record.flags != NO_VAL64 else {}
            times = {"start": record.time_start, "end": record.time_end}
            self._buffer_row(t.reservations, row | times | {"id": record.id}, record.time_start)


def _is_same_wait(new: rows.Row, old: Any) -> bool:
    """Return whether an event leaves the past wait of a stored pending job as it is.

    An array reports its remaining tasks after each start, which must not repeat the rollup of all hours since then.
    """
    names = "eligible", "req_cpus", "resvid"
    return not old.start and old.end == NEVER and all(new[name] == getattr(old, name) for name in names if name in new)


def _is_different_run(new: rows.Row, old: Any) -> bool:
    """Return whether the job row `new` is a later run of the finished job row `old`.

    A late or duplicate event about the same run is not.
    """
    if old.end == NEVER or old.end_state == JobStateFlag.REVOKED:
        return False
    if "start" in new:
        return bool(new["start"] > old.end and new["start"] != old.start)
    return bool(old.start and new["state"] >= JobState.COMPLETED and new.get("end", 0) > old.end)


def _completion_job_key(record: object) -> tuple[int, int] | None:
    """Return `(job id, submit time)` for a job or step completion, or None for any other record."""
    if isinstance(record, wire.DbdStepComplete):
        return record.step_id.job_id, record.job_submit_time
    return (record.job_id, record.submit_time) if isinstance(record, wire.DbdJobComplete) else None


def _primary_key(table: sa.Table, row: rows.Row) -> tuple[Any, ...]:
    """Return a row's values for the table's primary key columns."""
    return tuple([row[name] for name in _PRIMARY_KEYS[table]])
