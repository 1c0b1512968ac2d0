"""Usage: seconds of each TRES by hour, day and month, for the cluster, for each association and QOS, and for each key.

A cluster's time is *allocated* to jobs and reservations, *down* with its nodes, *planned down* for maintenance or to
save power, *planned* for the CPUs that eligible jobs wait for, and else *idle*; *over* is what they wait for beyond all
that there is. The time of a reservation in which no job ran is shared by those who could have used it.
A job that is suspended has all but its CPUs.

Hours are added up when they are over, and again when something is reported late. Days and months are their sums.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import lru_cache
from itertools import chain
from typing import Any

import sqlalchemy as sa

from flurm.accounting import tres
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, having
from flurm.accounting.history.intake import Intake
from flurm.accounting.history.job_filter import numbers
from flurm.accounting.periods import DAY, HOUR, HOUR_S, MONTH, day_of, hour_of, month_of
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.registry import CPU, ENERGY, NORMAL
from protocol.constants import NODE_STATE_BASE

__all__ = ["ASSOCIATION", "CLUSTER", "SECONDS", "WCKEY", "go_on", "roll"]

CLUSTER, ASSOCIATION, WCKEY = range(3)
"""Whose usage a row is. `id` and `part` are an association's id and a QOS's, or a user's uid and the key."""
SECONDS = ("alloc_secs", "down_secs", "pdown_secs", "idle_secs", "plan_secs", "over_secs")
_MAINTENANCE = 1
_MOST = 1 << 52
"""In an hour, whatever jobs ask for: a month of it still fits a column."""
_amounts = lru_cache(4096)(tres.amounts)


def go_on(database: Database, now_s: int) -> bool:
    """Add up the next day, at most, of each cluster that is behind; False where none is."""
    with database.reading() as connection:
        behind = list(
            connection.scalars(sa.select(t.progress.c.cluster).where(t.progress.c.rolled_until < hour_of(now_s)))
        )
    for cluster in behind:
        with database.writing() as connection:
            intake = Intake(connection, cluster)
            intake.rolled_until = _roll_a_day(connection, cluster, intake.rolled_until, hour_of(now_s))
            intake.finish()
    return bool(behind)


def roll(database: Database, start_s: int, end_s: int) -> None:
    """Add up these hours anew."""
    with database.reading() as connection:
        firsts = connection.execute(
            sa.select(t.events.c.cluster, sa.func.min(t.events.c.start)).group_by("cluster")
        ).all()
    for cluster, first_s in firsts:
        done_s = max(start_s, first_s)
        while done_s < hour_of(end_s):
            with database.writing() as connection:
                Intake(connection, cluster)
                done_s = _roll_a_day(connection, cluster, done_s, hour_of(end_s))


def _roll_a_day(connection: sa.Connection, cluster: str, start_s: int, last_s: int) -> int:
    sealed_s = connection.scalar(sa.select(t.progress.c.sealed_until).where(t.progress.c.cluster == cluster))
    start_s = hour_of(max(start_s, sealed_s or 0))
    end_s = min(day_of(start_s, 1), last_s)
    if start_s >= end_s:
        return start_s
    _replace(connection, cluster, HOUR, start_s, end_s, list(_Hours(connection, cluster, start_s, end_s).rows()))
    for period, begin in ((DAY, day_of), (MONTH, month_of)):
        span, u = (begin(start_s), begin(start_s, 1)), t.usage.c
        key = u.whose, u.id, u.part, u.tres
        sums = sa.func.max(u["count"]).label("count"), *(sa.func.sum(u[name]).label(name) for name in SECONDS)
        parts = connection.execute(sa.select(*key, *sums).where(_within(cluster, period - 1, *span)).group_by(*key))
        _replace(connection, cluster, period, *span, [row._asdict() | {"start": span[0]} for row in parts])
    return end_s


def _within(cluster: str, period: int, start_s: int, end_s: int) -> Any:
    anybodys = t.usage.c.whose.in_((CLUSTER, ASSOCIATION, WCKEY))
    return having(t.usage, cluster=cluster, period=period) & anybodys & t.usage.c.start.between(start_s, end_s - 1)


def _replace(connection: sa.Connection, cluster: str, period: int, start_s: int, end_s: int, rows: list[Any]) -> None:
    connection.execute(t.usage.delete().where(_within(cluster, period, start_s, end_s)))
    if rows:
        position = connection.scalar(sa.select(t.progress.c.position).where(t.progress.c.cluster == cluster))
        connection.execute(t.usage.insert().values(cluster=cluster, period=period, position=position), rows)


class _Hours:
    """Some hours of a cluster, added up."""

    def __init__(self, connection: sa.Connection, cluster: str, start_s: int, end_s: int) -> None:
        def then(table: sa.Table, begin: Any, *columns: Any) -> Any:
            query = sa.select(*columns or [table]).where(
                table.c.cluster == cluster, table.c.end >= start_s, begin < end_s
            )
            return connection.execute(query, execution_options={"yield_per": 2000})

        self._start_s, self._end_s = start_s, end_s
        self._of_cluster: dict[tuple[int, int], Counter[str]] = defaultdict(Counter)
        self._charged: Counter[tuple[int, int, int, str, int]] = Counter()
        self._busy_s: Counter[tuple[int, int, int]] = Counter()
        self._reservations = defaultdict(list)
        for held in then(t.reservations, t.reservations.c.start):  # one that was changed has several rows
            self._reservations[held.id].append(held)
        self._pauses = defaultdict(list)
        for pause in then(t.suspensions, t.suspensions.c.start):
            self._pauses[pause.jobid, pause.submit].append(pause)
        for event in sorted(then(t.events, t.events.c.start), key=lambda each: each.start):
            self._add_event(event)
        names = (
            "jobid submit eligible start end uid associd qosid resvid wckey req_cpus array_task_pending tres_alloc_str"
        )
        for job in then(t.jobs, t.jobs.c.eligible, *(t.jobs.c[name] for name in names.split())):
            self._add_job(job)
        for held in chain.from_iterable(self._reservations.values()):
            self._add_reservation(held)

    def _cut(self, from_s: int, until_s: int) -> Iterator[tuple[int, int]]:
        """Each hour that a time reaches into, and how many seconds."""
        from_s, until_s = max(from_s, self._start_s), min(until_s, self._end_s)
        for hour in range(from_s - (from_s - self._start_s) % HOUR_S, until_s, HOUR_S) if from_s < until_s else ():
            yield hour, min(until_s, hour + HOUR_S) - max(from_s, hour)

    def _count(self, what: str, from_s: int, until_s: int, amounts: dict[int, int], sign: int = 1) -> None:
        for hour, seconds in self._cut(from_s, until_s):
            for kind, amount in amounts.items():
                self._of_cluster[hour, kind][what] += sign * seconds * max(amount, 0)
                if what == "total":
                    self._of_cluster[hour, kind]["count"] = max(amount, 0)

    def _add_event(self, event: Any) -> None:
        is_planned = event.state & NodeFlag.POWERED_DOWN or event.state & NODE_STATE_BASE == NodeState.FUTURE
        if not event.state & NodeFlag.MAINT:
            what = "total" if not (event.node_name or event.state) else "pdown" if is_planned else "down"
            self._count(what, event.start, event.end, _amounts(event.tres_str))

    def _add_job(self, job: Any) -> None:
        if job.eligible and not job.resvid:
            self._count("plan", job.eligible, job.start or job.end, {CPU: job.req_cpus * (job.array_task_pending or 1)})
        if not job.start:
            return
        amounts = {kind: amount for kind, amount in _amounts(job.tres_alloc_str).items() if amount > 0}
        self._add_run(job, job.end - 1, job.end, {ENERGY: amounts.pop(ENERGY)} if ENERGY in amounts else {})
        self._add_run(job, job.start, job.end, amounts)
        self._occupy(job, job.start, job.end)
        for pause in self._pauses.get((job.jobid, job.submit), ()):
            self._add_run(job, pause.start, min(pause.end, job.end), {CPU: amounts.get(CPU, 0)}, -1)
            self._occupy(job, pause.start, min(pause.end, job.end), -1)

    def _occupy(self, job: Any, from_s: int, until_s: int, sign: int = 1) -> None:
        for held in self._reservations.get(job.resvid, ()):
            for hour, seconds in self._cut(max(from_s, held.start), min(until_s, held.end)):
                self._busy_s[hour, held.id, held.start] += sign * seconds

    def _add_run(self, job: Any, from_s: int, until_s: int, amounts: dict[int, int], sign: int = 1) -> None:
        owners = [(ASSOCIATION, job.associd, str(job.qosid))]
        owners += [(WCKEY, job.uid, job.wckey[:255].rstrip(" "))] if job.wckey else []  # as MariaDB compares
        for hour, seconds in self._cut(from_s, until_s) if amounts else ():
            for kind, amount in amounts.items():
                for owner in owners:
                    self._charged[hour, *owner, kind] += sign * seconds * amount
        if not job.resvid:
            self._count("alloc", from_s, until_s, amounts, sign)

    def _add_reservation(self, held: Any) -> None:
        amounts, users = _amounts(held.tres_str), numbers((held.assocs or "").split(","))
        self._count("pdown" if held.flags & _MAINTENANCE else "alloc", held.start, held.end, amounts)
        for hour, seconds in self._cut(held.start, held.end):
            unused_s = max(0, seconds - self._busy_s[hour, held.id, held.start])
            for kind, amount in amounts.items():
                for each in users:
                    self._charged[hour, ASSOCIATION, each, str(NORMAL), kind] += unused_s * amount // len(users)

    def rows(self) -> Iterator[dict[str, Any]]:
        """For the table."""
        names = ("start", "whose", "id", "part", "tres", "count", *SECONDS)
        for key, seconds in self._charged.items():
            if seconds > 0:
                yield dict(zip(names, (*key, 0, min(seconds, _MOST), 0, 0, 0, 0, 0), strict=True))
        for (hour, kind), had in self._of_cluster.items():
            left, parts = min(had["total"] or had["alloc"], _MOST), []
            for what in ("alloc", "down", "pdown", "plan"):
                parts.append(min(had[what], left))
                left -= parts[-1]
            *used, plan = parts
            values = hour, CLUSTER, 0, "", kind, had["count"], *used, left, plan, min(had["plan"] - plan, _MOST)
            yield dict(zip(names, values, strict=True))
