"""Reports become rows. What is said of one job or step within a transaction is gathered, and written once.

A report names its job's row by a time of submission. A job that is resized goes on in a new row, whose time is that of
the resize, and here slurmctld's reports name the wrong one: the end of the old row and the ends of its steps have the
new time, and before 26.05 the start of the new row has the first time, with the new one as that of being eligible.
A job that slurmctld has requeued keeps its old time until its nodes are clean: what is told of its wait until then
names the row of the run, and is told again under the new time.

A controller that is out of a backup has jobs wait that have run since, and names their next run as it named that one.
Then the first makes room: its time of submission becomes a second earlier. A report of a wait never has it do so.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import count
from typing import Any

import msgspec
import sqlalchemy as sa

from flurm.accounting.history import rows
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import check_size, having, upsert
from flurm.accounting.history.job_filter import one_of
from flurm.accounting.history.schema import NEVER
from flurm.accounting.reports import Amendment, Deed, Report, Text
from flurm.core.records.enums import JobState
from protocol import messages as wire
from protocol.constants import INFINITE, JOB_STATE_BASE, MAX_NORMAL_STEP, NO_VAL, NO_VAL64, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import NodeStateChange

__all__ = ["Intake"]

_KEYS = {table: table.primary_key.columns.keys() for table in t.HISTORY}
_RESIZING = int(JobStateFlag.RESIZING)
_WAITS_BEHIND_ITS_RUN = JobState.PENDING | int(JobStateFlag.COMPLETING)
_HAS_RUN = (t.jobs.c.start > 0) & (t.jobs.c.db_index != 0)
"""And a start has told what job it is."""
_NOT_ENDED = {"end": NEVER, "end_state": 0, "exitcode": 0, "requid": INFINITE}
_IN_ONE_QUERY = 2000


class Intake:
    """One cluster's reports within a transaction; whoever else has any for it waits. `finish` ends it."""

    def __init__(self, connection: sa.Connection, cluster: str) -> None:
        self._connection, self._cluster = connection, cluster
        self._gathered: dict[sa.Table, dict[tuple[Any, ...], rows.Row]] = defaultdict(dict)
        self._queued: dict[tuple[int, int], int] = {}
        self._failed: list[dict[str, int]] = []
        self._unplaced: dict[tuple[Any, ...], rows.Row] = {}
        """Ends of steps that may have begun before a resize. Written last, so a later end must replace them here."""
        upsert(connection, t.progress, [{"cluster": cluster}])
        known = connection.execute(t.progress.select().where(having(t.progress, cluster=cluster))).one()
        self.position, self.time_s, self.rolled_until = known.position, known.time, known.rolled_until

    def has(self, index: int, time_s: int) -> bool:
        """Whether an entry of the log has been taken. One with an earlier number and a later time than all is of
        another log: the cluster has begun anew, or from a backup."""
        return 0 < index <= self.position and time_s <= self.time_s

    def take(self, reports: Iterable[Report], index: int = 0, time_s: int = 0) -> None:
        """Those of one entry of the log, or of none."""
        self.position, self.time_s = index or self.position, max(time_s, self.time_s)
        every = list(reports)
        over = {_run_ended_by(told) for _, told in every if self._is_missed_after_its_end(told)}
        for serial, (kind, told) in enumerate(every):
            if not (over and _run_ended_by(told) in over):
                self._take(kind, told, serial)

    def finish(self) -> None:
        """Write what is gathered, and how far that is."""
        self._write()
        self._change(t.progress, sa.true(), time=self.time_s, rolled_until=self.rolled_until)

    def _take(self, kind: int, told: Any, serial: int) -> None:
        match told:
            case wire.DbdJobStart():
                self._start(told)
            case wire.DbdJobComplete() if told.job_state & _RESIZING and told.submit_time == told.end_time:
                self._end_before_resize(told)
            case wire.DbdJobComplete():
                self._put(t.jobs, rows.job_end(told), told.end_time)
                self._derive(told.job_id, told.submit_time, told.derived_ec)
            case wire.DbdStepStart():
                self._put(t.steps, rows.step_start(told))
            case wire.DbdStepComplete():
                self._end_step(told)
            case wire.DbdJobSuspend():
                self._suspend(told)
            case wire.DbdNodeState(new_state=NodeStateChange.DOWN):
                how = {"state": told.state, "reason": told.reason, "tres_str": told.tres_str}
                self._event(told.hostlist or "?", told.event_time, how | {"reason_uid": told.reason_uid})
            case wire.DbdNodeState(new_state=NodeStateChange.UP):
                self._event(told.hostlist or "?", told.event_time, None)
            case wire.DbdClusterTres() if kind == Dbd.DBD_FLUSH_JOBS:
                self.end_jobs(t.jobs.c.submit <= told.event_time, told.event_time)
            case wire.DbdClusterTres():
                has = {"tres_str": told.tres_str, "cluster_nodes": told.cluster_nodes}
                self._event("", told.event_time, has | {"reason": "Cluster Registered TRES"})
            case wire.DbReservation():
                self._reserve(kind, told)
            case wire.DbTxn():
                row = msgspec.structs.asdict(told)
                row |= {"time": row.pop("timestamp"), "serial": serial}
                self._put(t.transactions, row)
            case Amendment():
                self._write()
                key = {"cluster": told.cluster, "jobid": told.jobid, "submit": told.submit}
                self._put(t.jobs, key | told.values, told.submit if told.values.keys() & {"end", "wckey"} else 0)
            case Deed():
                self._put(t.deeds, msgspec.structs.asdict(told) | {"entry": self.position})
            case Text():
                check_size(self._connection, told.content)
                self._put(t.texts, {"digest": told.digest, "content": told.content, "time": self.time_s})

    def _start(self, told: wire.DbdJobStart) -> None:
        """slurmctld may tell of one record with two times of submission, as of an array's last task: the last holds."""
        if told.job_state & (JOB_STATE_BASE | JobStateFlag.COMPLETING) == _WAITS_BEHIND_ITS_RUN:
            if self._rows(t.jobs, having(t.jobs, jobid=told.job_id, submit=told.submit_time) & _HAS_RUN):
                return
            told = msgspec.structs.replace(told, eligible_time=told.submit_time)
        if self._is_of_a_later_row(told):
            told = msgspec.structs.replace(told, submit_time=told.eligible_time, start_time=told.eligible_time)
        row = rows.job_start(told)
        if told.job_state & _RESIZING:
            earlier = having(t.jobs, jobid=told.job_id, end=NEVER) & (t.jobs.c.submit < told.submit_time)
            self._change(t.jobs, earlier, end=told.submit_time, end_state=_RESIZING)
        if told.array_job_id == told.job_id:
            self._queued[told.job_id, row["db_index"]] = told.submit_time
        self._put(t.jobs, row, row.get("start") or row["eligible"])

    def _make_room(self, begun: dict[tuple[int, int], rows.Row]) -> None:
        """For those of these jobs that have begun anew after the end of their rows."""
        job = t.jobs.c
        ids = one_of(job.jobid, (job_id for job_id, _ in begun))
        known = sa.select(job.jobid, job.submit, job.eligible, job.start, job.end, job.end_state)
        found = self._connection.execute(known.where(ids, job.cluster == self._cluster)).all()
        taken = {*begun, *((each.jobid, each.submit) for each in found)}
        for old in found:
            if not (new := begun.get((old.jobid, old.submit))):
                continue
            if not _is_of_another_run(new, old):
                if old.start and old.eligible and new["state"] == JobState.PENDING:
                    new["eligible"] = old.eligible  # of a wait that is over, or of that for the next run
            elif not old.start:  # it was given up as it waited: there is no run to keep
                new |= _NOT_ENDED | new
            else:
                free_s = next(each for each in count(old.submit, -1) if (old.jobid, each) not in taken)
                taken.add((old.jobid, free_s))
                for table in (t.jobs, t.steps, t.suspensions):
                    its = having(table, cluster=self._cluster, jobid=old.jobid, submit=old.submit)
                    self._connection.execute(table.update().where(its).values(submit=free_s, position=self.position))

    def _is_of_a_later_row(self, told: wire.DbdJobStart) -> bool:
        if told.job_state & _RESIZING:
            return told.submit_time < told.eligible_time < NO_VAL
        if told.job_state and told.nodes and told.start_time < told.eligible_time:
            return bool(self._rows(t.jobs, having(t.jobs, jobid=told.job_id, submit=told.eligible_time)))
        return False

    def _is_missed_after_its_end(self, told: object) -> bool:
        """A controller that is out of a backup misses runs on their nodes whose true end is here already."""
        if not isinstance(told, wire.DbdJobComplete) or told.job_state != JobState.NODE_FAIL:
            return False
        run = having(t.jobs, jobid=told.job_id, submit=told.submit_time) & (t.jobs.c.end_state != _RESIZING)
        return bool(self._rows(t.jobs, run & (t.jobs.c.start > 0) & (t.jobs.c.end < told.end_time)))

    def _end_before_resize(self, told: wire.DbdJobComplete) -> None:
        """It may come after the start of the next row, which has ended this one already."""
        row = rows.job_end(told)
        row.pop("tres_alloc_str", None)  # of a second resize within the second, it is not this row's
        for each in self._rows(t.jobs, having(t.jobs, jobid=told.job_id) & (t.jobs.c.end >= told.end_time)):
            if each.submit < told.end_time:
                self._put(t.jobs, row | {"submit": each.submit}, told.end_time)

    def _end_step(self, told: wire.DbdStepComplete) -> None:
        row = rows.step_end(told) | {"cluster": self._cluster}
        key = _key(t.steps, row)
        if key in self._unplaced or (told.start_time <= told.job_submit_time and key not in self._gathered[t.steps]):
            self._unplaced[key] = row
        else:
            self._put(t.steps, row)
        if told.step_id.step_id < MAX_NORMAL_STEP:
            self._derive(told.step_id.job_id, told.job_submit_time, told.exit_code)
        if len(self._unplaced) >= _IN_ONE_QUERY:
            self._write()

    def _place_steps(self) -> None:
        """Each ends in the row in which it has begun."""
        ends, self._unplaced = list(self._unplaced.values()), {}
        resized = having(t.jobs, end_state=_RESIZING) & t.jobs.c.jobid.in_({each["jobid"] for each in ends})
        ids = {each.jobid for each in self._rows(t.jobs, resized)}
        for row in ends:
            if row["jobid"] in ids:
                same = having(t.steps, jobid=row["jobid"], step=row["step"], component=row["component"])
                begun = self._rows(t.steps, same & (t.steps.c.submit <= row["submit"]))
                row["submit"] = max((each.submit for each in begun), default=row["submit"])
            self._put(t.steps, row)
        self._write()

    def _put(self, table: sa.Table, row: rows.Row, counts_from_s: int = 0) -> None:
        row["position"] = self.position
        if table is not t.transactions:
            row.setdefault("cluster", self._cluster)
        self._gathered[table].setdefault(_key(table, row), {}).update(row)
        self._roll_again(counts_from_s)

    def _derive(self, job_id: int, submit_s: int, status: int) -> None:
        """A job's derived exit code is the highest of its steps'."""
        if 0 < status < NO_VAL:
            self._failed.append({"job": job_id, "queued": submit_s, "status": status})

    def _roll_again(self, from_s: int) -> None:
        self.rolled_until = min(self.rolled_until, from_s or NEVER)

    def _write(self) -> None:
        if started := [row for row in self._gathered[t.jobs].values() if "db_index" in row]:  # only a start says that
            self._make_room({(row["jobid"], row["submit"]): row for row in started})
        while self._gathered:
            table, gathered = self._gathered.popitem()
            upsert(self._connection, table, gathered.values())
        while self._queued:
            (job_id, index), submit_s = self._queued.popitem()
            same = having(t.jobs, cluster=self._cluster, jobid=job_id, db_index=index, start=0, end_state=0)
            self._connection.execute(t.jobs.delete().where(same, t.jobs.c.submit != submit_s))
        if self._failed:
            job = having(t.jobs, cluster=self._cluster, jobid=sa.bindparam("job"), submit=sa.bindparam("queued"))
            lower = t.jobs.update().where(job, t.jobs.c.derived_ec < sa.bindparam("status"))
            self._connection.execute(
                lower.values(derived_ec=sa.bindparam("status"), position=self.position), self._failed
            )
            self._failed = []
        if self._unplaced:
            self._place_steps()

    def _rows(self, table: sa.Table, where: Any) -> list[sa.Row[Any]]:
        self._write()
        return list(self._connection.execute(table.select().where(where, table.c.cluster == self._cluster)))

    def _change(self, table: sa.Table, where: Any, **values: Any) -> None:
        self._write()
        change = table.update().where(where, table.c.cluster == self._cluster)
        self._connection.execute(change.values(position=self.position, **values))

    def end_jobs(self, which: Any, now_s: int) -> None:
        """Have those of these jobs end that the controller no longer knows."""
        self._change(t.jobs, which & (t.jobs.c.end == NEVER), end=now_s, end_state=int(JobState.CANCELLED))
        self._roll_again(now_s)

    def _suspend(self, told: wire.DbdJobSuspend) -> None:
        job, now_s = {"jobid": told.job_id, "submit": told.submit_time}, told.suspend_time
        its, state = having(t.suspensions, **job), told.job_state & JOB_STATE_BASE
        if state == JobState.SUSPENDED:
            self._put(t.suspensions, job | {"start": now_s})
        else:
            self._change(
                t.suspensions, its & (t.suspensions.c.end == NEVER) & (t.suspensions.c.start <= now_s), end=now_s
            )
        seconds = sum(each.end - each.start for each in self._rows(t.suspensions, its) if each.end != NEVER)
        self._put(t.jobs, job | {"state": state, "suspended": seconds}, now_s)

    def _event(self, node: str, now_s: int, how: rows.Row | None) -> None:
        """From now on it is so with a node, or with the cluster; None: all is well."""
        lasting = self._rows(t.events, (t.events.c.node_name == node) & (t.events.c.end > now_s))
        if how and any(each.start <= now_s and how.items() <= each._asdict().items() for each in lasting):
            return
        for each in lasting:
            if each.end == NEVER:
                self._put(t.events, {"node_name": node, "start": each.start, "end": max(now_s, each.start)}, now_s)
        if how:
            self._put(t.events, how | {"node_name": node, "start": now_s, "end": NEVER}, now_s)

    def _reserve(self, kind: int, told: wire.DbReservation) -> None:
        """One that changes after it has begun goes on in a further row; a change says only what is new."""
        known = self._rows(t.reservations, t.reservations.c.id == told.id) if kind != Dbd.DBD_ADD_RESV else []
        # Where its start was moved, an empty row has stayed behind, which may be the latest.
        row = max(known, key=lambda each: (each.start < each.end, each.start))._asdict() if known else {}
        if row:
            until_s = told.time_start_prev if kind == Dbd.DBD_REMOVE_RESV else told.time_start
            has_begun = row["start"] <= (until_s if kind == Dbd.DBD_REMOVE_RESV else min(until_s, self.time_s))
            self._put(t.reservations, row | {"end": min(row["end"], until_s) if has_begun else row["start"]}, until_s)
        if kind != Dbd.DBD_REMOVE_RESV:
            given = {
                name: getattr(told, name) for name in ("name", "assocs", "nodes", "node_inx", "tres_str", "comment")
            }
            row |= {name: value for name, value in given.items() if value is not None}
            row |= {"flags": t.signed(told.flags)} if told.flags != NO_VAL64 else {}
            times = {"start": told.time_start, "end": told.time_end}
            self._put(t.reservations, row | times | {"id": told.id}, told.time_start)


def _is_of_another_run(new: rows.Row, old: Any) -> bool:
    """Whether a report says what cannot be so of a row that has ended. One that comes late, or twice, does not."""
    if old.end == NEVER or old.end_state == JobStateFlag.REVOKED:
        return False
    if "start" in new:
        return bool(new["start"] > old.end and new["start"] != old.start)
    return bool(old.start and new["state"] >= JobState.COMPLETED and new.get("end", 0) > old.end)


def _run_ended_by(told: object) -> tuple[int, int] | None:
    """The job and its time of submission, where a report is of its end or of a step's."""
    if isinstance(told, wire.DbdStepComplete):
        return told.step_id.job_id, told.job_submit_time
    return (told.job_id, told.submit_time) if isinstance(told, wire.DbdJobComplete) else None


def _key(table: sa.Table, row: rows.Row) -> tuple[Any, ...]:
    return tuple([row[name] for name in _KEYS[table]])
