"""Writes event batches to the database exactly once, storing the log position in the same transaction."""

import hashlib
from collections.abc import Callable
from itertools import groupby

import sqlalchemy as sa

from flurm.accounting import event_types
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, columns_equal
from flurm.accounting.history.ingest import EventWriter
from flurm.accounting.history.job_filter import in_numbers
from flurm.accounting.outbox import EventBatch
from flurm.accounting.restore_corrections import reconcile_reservations
from flurm.core.records.enums import JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.messages import DbdJobStart, DbdJobSuspend, DbReservation

_BAD_VALUE_ERRORS = (sa.exc.StatementError, OverflowError, ValueError)


def applied_index(database: Database, cluster: str) -> int:
    """Return the Raft log index up to which the database has all of the cluster's accounting events."""
    with database.reading() as connection:
        return connection.scalar(sa.select(t.progress.c.position).where(t.progress.c.cluster == cluster)) or 0


def ingest_batches(
    database: Database,
    batches: list[EventBatch],
    fill_gap: Callable[[int, int], None],
    save_rejected: Callable[[str, bytes, str], None],
) -> None:
    """Write batches of accounting events to the database, skipping Raft entries that it already has.

    `fill_gap(after, upto)` is called for entries missing before a batch, and `save_rejected(name, content, reason)` for
    each event that the database cannot store.
    """
    for (cluster, after), group in groupby(batches, lambda batch: (batch.cluster, batch.after)):
        if after and (position := applied_index(database, cluster)) < after:
            fill_gap(position, after)
        group_batches = list(group)
        try:
            _write(database, group_batches)
        except _BAD_VALUE_ERRORS:
            for batch in group_batches:
                batch.entries = [
                    (
                        index,
                        time_s,
                        [event for event in events if _check_storable(database, cluster, event, save_rejected)],
                    )
                    for index, time_s, events in batch.entries
                ]
            _write(database, group_batches)


def _write(database: Database, batches: list[EventBatch]) -> None:
    """Write one cluster's accounting events and its new Raft log position in a single transaction."""
    with database.writing() as connection:
        writer = EventWriter(connection, batches[0].cluster)
        for batch in batches:
            for index, time_s, events in batch.entries:
                if not writer.has_applied(index, time_s):
                    writer.apply(events, index, time_s)
            writer.position = max(writer.position, batch.upto)
        writer.finish()


def _check_storable(
    database: Database,
    cluster: str,
    event: event_types.AccountingEvent,
    save_rejected: Callable[[str, bytes, str], None],
) -> bool:
    """Return whether a trial write of the event succeeds, and pass it to `save_rejected` if not."""
    try:
        with database.reading() as connection:  # never committed
            writer = EventWriter(connection, cluster)
            writer.apply([event])
            writer.finish()
    except _BAD_VALUE_ERRORS as error:
        content = event_types.encode_events([event])
        save_rejected(hashlib.sha256(content).hexdigest()[:16], content, str(getattr(error, "orig", error))[:200])
        return False
    return True


def cancel_runs(database: Database, cluster: str, job_keys: set[tuple[int, int]], at_s: int) -> None:
    """Record as cancelled the unfinished jobs in `job_keys` that had started by `at_s`.

    The keys are `(job id, submit time)`.
    """
    job = t.jobs.c
    with database.writing() as connection:
        writer = EventWriter(connection, cluster)
        running = columns_equal(t.jobs, cluster=cluster, end=t.NEVER) & job.start.between(1, at_s)
        for job_id, submit_s in connection.execute(sa.select(job.jobid, job.submit).where(running)).all():
            if (job_id, submit_s) in job_keys:
                writer.cancel_jobs(columns_equal(t.jobs, jobid=job_id, submit=submit_s), at_s)
        writer.finish()


def resync_history(
    database: Database, cluster: str, events: list[event_types.AccountingEvent], ids: list[int], now_s: int
) -> None:
    """Bring the accounting database in line with the cluster's current state after events were lost.

    `events` describe that state, and `ids` lists its jobs. Unfinished jobs that are not in `ids` are ended, as are
    outdated runs of those that are.
    """
    with database.writing() as connection:
        writer = EventWriter(connection, cluster)
        writer.cancel_jobs(~in_numbers(t.jobs.c.jobid, [0, *ids]), now_s)
        job = t.jobs.c
        _end_stale_runs(connection, writer, cluster, events, now_s)
        finished = sa.select(job.jobid, job.submit).where(
            job.cluster == cluster, in_numbers(job.jobid, ids), job.end < t.NEVER
        )
        finished_keys = set(map(tuple, connection.execute(finished)))
        writer.apply(item for item in events if item[0] != Dbd.DBD_ADD_RESV and _job_key(item[1]) not in finished_keys)
        reservations = [item for _, item in events if isinstance(item, DbReservation)]
        writer.apply(
            reconcile_reservations(_stored_reservations(connection, cluster, reservations, now_s), reservations, now_s)
        )
        writer.finish()


def _end_stale_runs(
    connection: sa.Connection, writer: EventWriter, cluster: str, events: list[event_types.AccountingEvent], now_s: int
) -> None:
    """End the job runs and suspensions that are still open only in the accounting database.

    `events` describe the cluster's current jobs; other jobs are left alone.
    """
    current = {record.job_id: record for _, record in events if isinstance(record, DbdJobStart)}

    def open_rows(table: sa.Table) -> list[tuple[DbdJobStart, int]]:
        """Return `(current start record, stored submit time)` for the table's open rows of current jobs."""
        rows = sa.select(table.c.jobid, table.c.submit).where(columns_equal(table, cluster=cluster, end=t.NEVER))
        return [(current[job_id], submit_s) for job_id, submit_s in connection.execute(rows) if job_id in current]

    for job, submit_s in open_rows(t.suspensions):
        if job.job_state != JobState.SUSPENDED or submit_s != job.submit_time:
            resumed = DbdJobSuspend(job.assoc_id, job.db_index, job.job_id, JobState.RUNNING, submit_s, now_s)
            writer.apply([(Dbd.DBD_JOB_SUSPEND, resumed)])
    running = set(
        connection.scalars(sa.select(t.jobs.c.jobid).where(columns_equal(t.jobs, end=t.NEVER), t.jobs.c.start > 0))
    )
    for job, submit_s in open_rows(t.jobs):
        if submit_s != job.submit_time:
            writer.cancel_jobs(columns_equal(t.jobs, jobid=job.job_id, submit=submit_s), now_s)
        elif job.job_state == JobState.PENDING and job.job_id in running:
            writer.cancel_jobs(columns_equal(t.jobs, jobid=job.job_id, submit=submit_s) & (t.jobs.c.start > 0), now_s)


def _stored_reservations(
    connection: sa.Connection, cluster: str, current: list[DbReservation], now_s: int
) -> list[DbReservation]:
    """Return the accounting database's unfinished reservations, plus all rows of those in `current`."""
    columns = t.reservations.c
    where = (columns.cluster == cluster) & (
        (columns.end > now_s) | in_numbers(columns.id, [0, *(resv.id for resv in current)])
    )
    return [
        DbReservation(
            row.assocs, id=row.id, nodes=row.nodes, time_start=row.start, time_end=row.end, tres_str=row.tres_str
        )
        for row in connection.execute(t.reservations.select().where(where, columns.start < columns.end))
    ]


def _job_key(record: object) -> tuple[int, int]:
    """Return the record's `(job id, submit time)`, with 0 for missing fields."""
    return getattr(record, "job_id", 0), getattr(record, "submit_time", 0)
