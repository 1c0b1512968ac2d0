"""Stretches of logs go into the database, each entry once: how far it has come is written in the same transaction."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from itertools import groupby

import sqlalchemy as sa

from flurm.accounting import reports
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, having
from flurm.accounting.history.intake import Intake
from flurm.accounting.history.job_filter import one_of
from flurm.accounting.outbox import Stretch
from flurm.accounting.undone import to_these_reservations
from flurm.core.records.enums import JobState
from protocol.constants import DbdMessageType as Dbd
from protocol.messages import DbdJobStart, DbdJobSuspend, DbReservation

__all__ = ["end_runs", "position_of", "take", "take_census"]

_OF_ITS_VALUES = (sa.exc.StatementError, OverflowError, ValueError)


def position_of(database: Database, cluster: str) -> int:
    """The entry of its log up to which the database has all."""
    with database.reading() as connection:
        return connection.scalar(sa.select(t.progress.c.position).where(t.progress.c.cluster == cluster)) or 0


def take(
    database: Database,
    stretches: list[Stretch],
    bring: Callable[[int, int], None],
    put_aside: Callable[[str, bytes, str], None],
) -> None:
    """`bring` is called for what is missing before a stretch, `put_aside` with a name, a report and its fault."""
    for (cluster, after), group in groupby(stretches, lambda each: (each.cluster, each.after)):
        if after and (position := position_of(database, cluster)) < after:
            bring(position, after)
        some = list(group)
        try:
            _write(database, some)
        except _OF_ITS_VALUES:
            for each in some:
                each.entries = [
                    (index, time_s, [one for one in told if _fits(database, cluster, one, put_aside)])
                    for index, time_s, told in each.entries
                ]
            _write(database, some)


def _write(database: Database, stretches: list[Stretch]) -> None:
    with database.writing() as connection:
        intake = Intake(connection, stretches[0].cluster)
        for stretch in stretches:
            for index, time_s, told in stretch.entries:
                if not intake.has(index, time_s):
                    intake.take(told, index, time_s)
            intake.position = max(intake.position, stretch.upto)
        intake.finish()


def _fits(database: Database, cluster: str, one: reports.Report, put_aside: Callable[[str, bytes, str], None]) -> bool:
    try:
        with database.reading() as connection:  # and so never committed
            intake = Intake(connection, cluster)
            intake.take([one])
            intake.finish()
    except _OF_ITS_VALUES as error:
        content = reports.encode([one])
        put_aside(hashlib.sha256(content).hexdigest()[:16], content, str(getattr(error, "orig", error))[:200])
        return False
    return True


def end_runs(database: Database, cluster: str, which: set[tuple[int, int]], at_s: int) -> None:
    """Those of these jobs, each with its time of submission, that had begun by then and not ended."""
    job = t.jobs.c
    with database.writing() as connection:
        intake = Intake(connection, cluster)
        going_on = having(t.jobs, cluster=cluster, end=t.NEVER) & job.start.between(1, at_s)
        for job_id, submit_s in connection.execute(sa.select(job.jobid, job.submit).where(going_on)).all():
            if (job_id, submit_s) in which:
                intake.end_jobs(having(t.jobs, jobid=job_id, submit=submit_s), at_s)
        intake.finish()


def take_census(database: Database, cluster: str, told: list[reports.Report], ids: list[int], now_s: int) -> None:
    """In the place of what nobody has any more: what is known now. Jobs that are not among `ids` are over, and so
    are other runs of those that are."""
    with database.writing() as connection:
        intake = Intake(connection, cluster)
        intake.end_jobs(~one_of(t.jobs.c.jobid, [0, *ids]), now_s)
        job = t.jobs.c
        _end_what_is_unknown(connection, intake, cluster, told, now_s)
        over = sa.select(job.jobid, job.submit).where(job.cluster == cluster, one_of(job.jobid, ids), job.end < t.NEVER)
        known = set(map(tuple, connection.execute(over)))
        intake.take(each for each in told if each[0] != Dbd.DBD_ADD_RESV and _job_of(each[1]) not in known)
        reservations = [each for _, each in told if isinstance(each, DbReservation)]
        intake.take(to_these_reservations(_reservations(connection, cluster, reservations, now_s), reservations, now_s))
        intake.finish()


def _end_what_is_unknown(
    connection: sa.Connection, intake: Intake, cluster: str, told: list[reports.Report], now_s: int
) -> None:
    """Runs and suspensions of known jobs that go on in the history alone."""
    current = {each.job_id: each for _, each in told if isinstance(each, DbdJobStart)}

    def going_on(table: sa.Table) -> list[tuple[DbdJobStart, int]]:
        rows = sa.select(table.c.jobid, table.c.submit).where(having(table, cluster=cluster, end=t.NEVER))
        return [(current[job_id], submit_s) for job_id, submit_s in connection.execute(rows) if job_id in current]

    for job, submit_s in going_on(t.suspensions):
        if job.job_state != JobState.SUSPENDED or submit_s != job.submit_time:
            resumed = DbdJobSuspend(job.assoc_id, job.db_index, job.job_id, JobState.RUNNING, submit_s, now_s)
            intake.take([(Dbd.DBD_JOB_SUSPEND, resumed)])
    running = set(connection.scalars(sa.select(t.jobs.c.jobid).where(having(t.jobs, end=t.NEVER), t.jobs.c.start > 0)))
    for job, submit_s in going_on(t.jobs):
        its = having(t.jobs, jobid=job.job_id, submit=submit_s)
        if submit_s != job.submit_time:
            intake.end_jobs(its, now_s)
        elif job.job_state == JobState.PENDING and job.job_id in running:
            intake.end_jobs(its & (t.jobs.c.start > 0), now_s)


def _reservations(
    connection: sa.Connection, cluster: str, named: list[DbReservation], now_s: int
) -> list[DbReservation]:
    """Those that have not ended in the history, and all that it has of these."""
    held = t.reservations.c
    its = (held.cluster == cluster) & ((held.end > now_s) | one_of(held.id, [0, *(each.id for each in named)]))
    return [
        DbReservation(
            row.assocs, id=row.id, nodes=row.nodes, time_start=row.start, time_end=row.end, tres_str=row.tres_str
        )
        for row in connection.execute(t.reservations.select().where(its, held.start < held.end))
    ]


def _job_of(told: object) -> tuple[int, int]:
    return getattr(told, "job_id", 0), getattr(told, "submit_time", 0)
