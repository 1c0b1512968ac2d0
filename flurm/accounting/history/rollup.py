"""Usage rollup: TRES seconds per hour, day and month for each cluster, association and QOS, and wckey.

A cluster's time is *allocated* (jobs and reservations), *down* (unavailable nodes), *planned down* (maintenance or
power saving), *planned* (CPUs that eligible jobs wait for) or otherwise *idle*. *Over* is demand beyond the cluster's
capacity. Unused reservation time is split among the associations that could have used it. A suspended job is charged
for everything except its CPUs.

Each hour is rolled up when it is over, and again if an event arrives late. Days and months are sums of hours.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import lru_cache
from itertools import chain
from typing import Any

import sqlalchemy as sa

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database, columns_equal
from flurm.accounting.history.ingest import EventWriter
from flurm.accounting.history.job_filter import parse_numbers
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.registry import CPU, ENERGY, NORMAL_QOS_ID
from flurm.slurm import tres
from flurm.slurm.periods import DAY, HOUR, HOUR_S, MONTH, day_start, hour_start, month_start
from protocol.constants import NODE_STATE_BASE

CLUSTER, ASSOCIATION, WCKEY = range(3)
"""Values of the `whose` column. `id` and `part` hold the association and QOS ids, or the uid and wckey name."""
SECONDS_COLUMNS = ("alloc_secs", "down_secs", "pdown_secs", "idle_secs", "plan_secs", "over_secs")
_MAINT_FLAG = 1
_MAX_HOURLY_SECONDS = 1 << 52
"""A cap on one hour's TRES seconds, so that a month's sum fits in a column."""
_parse_tres = lru_cache(4096)(tres.parse_amounts)


def roll_up_due(database: Database, now_s: int) -> bool:
    """Roll up at most one more day of usage for each cluster that is behind. Return whether one still is.

    A caller that went on until there was nothing to do would never stop while late events keep arriving.
    """
    with database.reading() as connection:
        behind = list(
            connection.scalars(sa.select(t.progress.c.cluster).where(t.progress.c.rolled_until < hour_start(now_s)))
        )
    has_more = False
    for cluster in behind:
        with database.writing() as connection:
            writer = EventWriter(connection, cluster)
            writer.rolled_until = _roll_up_day(connection, cluster, writer.rolled_until, hour_start(now_s))
            writer.finish()
        has_more |= writer.rolled_until < hour_start(now_s)
    return has_more


def roll_up_range(database: Database, start_s: int, end_s: int) -> None:
    """Recompute every cluster's usage for the hours between `start_s` and `end_s`."""
    with database.reading() as connection:
        first_events = connection.execute(
            sa.select(t.events.c.cluster, sa.func.min(t.events.c.start)).group_by("cluster")
        ).all()
    for cluster, first_s in first_events:
        done_s = max(start_s, first_s)
        while done_s < hour_start(end_s):
            with database.writing() as connection:
                EventWriter(connection, cluster)
                done_s = _roll_up_day(connection, cluster, done_s, hour_start(end_s))


def _roll_up_day(connection: sa.Connection, cluster: str, start_s: int, last_s: int) -> int:
    """Roll up a cluster's hourly usage from `start_s` until the end of that day or `last_s`.

    This also updates the daily and monthly sums, and returns the time reached.
    """
    sealed_s = connection.scalar(sa.select(t.progress.c.sealed_until).where(t.progress.c.cluster == cluster))
    start_s = hour_start(max(start_s, sealed_s or 0))
    end_s = min(day_start(start_s, 1), last_s)
    if start_s >= end_s:
        return start_s
    _replace_usage_rows(
        connection, cluster, HOUR, start_s, end_s, list(_HourlyUsage(connection, cluster, start_s, end_s).rows())
    )
    for period, start_of in ((DAY, day_start), (MONTH, month_start)):
        span, u = (start_of(start_s), start_of(start_s, 1)), t.usage.c
        key = u.whose, u.id, u.part, u.tres
        sums = sa.func.max(u["count"]).label("count"), *(sa.func.sum(u[name]).label(name) for name in SECONDS_COLUMNS)
        totals = connection.execute(
            sa.select(*key, *sums).where(_usage_condition(cluster, period - 1, *span)).group_by(*key)
        )
        _replace_usage_rows(connection, cluster, period, *span, [row._asdict() | {"start": span[0]} for row in totals])
    return end_s


def _usage_condition(cluster: str, period: int, start_s: int, end_s: int) -> Any:
    """Return an SQL condition for a cluster's usage rows of one period type in `[start_s, end_s)`."""
    any_owner = t.usage.c.whose.in_((CLUSTER, ASSOCIATION, WCKEY))
    return (
        columns_equal(t.usage, cluster=cluster, period=period) & any_owner & t.usage.c.start.between(start_s, end_s - 1)
    )


def _replace_usage_rows(
    connection: sa.Connection, cluster: str, period: int, start_s: int, end_s: int, rows: list[Any]
) -> None:
    """Replace a cluster's usage in `[start_s, end_s)` with `rows`. `period` is HOUR, DAY or MONTH."""
    connection.execute(t.usage.delete().where(_usage_condition(cluster, period, start_s, end_s)))
    if rows:
        position = connection.scalar(sa.select(t.progress.c.position).where(t.progress.c.cluster == cluster))
        connection.execute(t.usage.insert().values(cluster=cluster, period=period, position=position), rows)


class _HourlyUsage:
    """A cluster's usage over a range of hours, computed from its jobs, node events and reservations."""

    def __init__(self, connection: sa.Connection, cluster: str, start_s: int, end_s: int) -> None:
        """Read the cluster's jobs, events and reservations in `[start_s, end_s)` and sum usage per hour."""

        def select_overlapping(table: sa.Table, begin: Any, *columns: Any, where: Any = True) -> Any:
            """Stream the cluster's rows of a table that overlap the hours being rolled up."""
            query = sa.select(*columns or [table]).where(
                table.c.cluster == cluster, table.c.end >= start_s, begin < end_s, where
            )
            return connection.execute(query, execution_options={"yield_per": 2000})

        self._start_s, self._end_s = start_s, end_s
        self._cluster_usage: dict[tuple[int, int], Counter[str]] = defaultdict(Counter)
        self._charged: Counter[tuple[int, int, int, str, int]] = Counter()
        self._busy_s: Counter[tuple[int, int, int]] = Counter()
        self._reservations = defaultdict(list)
        for resv in select_overlapping(t.reservations, t.reservations.c.start):  # a modified one has several rows
            self._reservations[resv.id].append(resv)
        self._suspensions = defaultdict(list)
        for suspension in select_overlapping(t.suspensions, t.suspensions.c.start):
            self._suspensions[suspension.jobid, suspension.submit].append(suspension)
        for event in sorted(select_overlapping(t.events, t.events.c.start), key=lambda row: row.start):
            self._add_event(event)
        names = (
            "jobid submit eligible start end uid associd qosid resvid wckey req_cpus array_task_pending tres_alloc_str"
        )
        others = ~self._add_backlog(connection, cluster)
        for job in select_overlapping(t.jobs, t.jobs.c.eligible, *(t.jobs.c[n] for n in names.split()), where=others):
            self._add_job(job)
        for resv in chain.from_iterable(self._reservations.values()):
            self._add_reservation(resv)

    def _split_by_hour(self, from_s: int, until_s: int) -> Iterator[tuple[int, int]]:
        """Yield `(hour start, seconds)` for each hour of the rollup that the interval overlaps."""
        from_s, until_s = max(from_s, self._start_s), min(until_s, self._end_s)
        for hour in range(from_s - (from_s - self._start_s) % HOUR_S, until_s, HOUR_S) if from_s < until_s else ():
            yield hour, min(until_s, hour + HOUR_S) - max(from_s, hour)

    def _add_cluster_time(
        self, category: str, from_s: int, until_s: int, amounts: dict[int, int], sign: int = 1
    ) -> None:
        """Add an interval's TRES seconds to a category of cluster usage, or subtract them if `sign` is -1."""
        for hour, seconds in self._split_by_hour(from_s, until_s):
            for tres_id, amount in amounts.items():
                self._cluster_usage[hour, tres_id][category] += sign * seconds * max(amount, 0)
                if category == "total":
                    self._cluster_usage[hour, tres_id]["count"] = max(amount, 0)

    def _add_event(self, event: Any) -> None:
        """Count a cluster event as total capacity, or a node event as down or planned-down time."""
        is_planned = event.state & NodeFlag.POWERED_DOWN or event.state & NODE_STATE_BASE == NodeState.FUTURE
        if not event.state & NodeFlag.MAINT:
            category = "total" if not (event.node_name or event.state) else "pdown" if is_planned else "down"
            self._add_cluster_time(category, event.start, event.end, _parse_tres(event.tres_str))

    def _add_backlog(self, connection: sa.Connection, cluster: str) -> sa.ColumnElement[bool]:
        """Count the jobs that wait throughout all hours as planned time, and return the condition that selects them.

        The database groups these jobs, because a long queue would otherwise be read row by row every hour.
        """
        jobs = t.jobs.c
        waits = sa.and_(
            jobs.start == 0, jobs.resvid == 0, jobs.eligible.between(1, self._start_s), jobs.end >= self._end_s
        )
        size = jobs.req_cpus, jobs.array_task_pending
        query = sa.select(*size, sa.func.count()).where(jobs.cluster == cluster, waits).group_by(*size)
        for cpus, tasks, count in connection.execute(query):
            self._add_cluster_time("plan", self._start_s, self._end_s, {CPU: cpus * (tasks or 1) * count})
        return waits

    def _add_job(self, job: Any) -> None:
        """Count a job's wait as planned time and charge its run, less its CPUs while suspended."""
        if job.eligible and not job.resvid:
            self._add_cluster_time(
                "plan", job.eligible, job.start or job.end, {CPU: job.req_cpus * (job.array_task_pending or 1)}
            )
        if not job.start:
            return
        amounts = {tres_id: amount for tres_id, amount in _parse_tres(job.tres_alloc_str).items() if amount > 0}
        self._charge(job, job.end - 1, job.end, {ENERGY: amounts.pop(ENERGY)} if ENERGY in amounts else {})
        self._charge(job, job.start, job.end, amounts)
        self._add_reservation_busy_time(job, job.start, job.end)
        for suspension in self._suspensions.get((job.jobid, job.submit), ()):
            self._charge(job, suspension.start, min(suspension.end, job.end), {CPU: amounts.get(CPU, 0)}, -1)
            self._add_reservation_busy_time(job, suspension.start, min(suspension.end, job.end), -1)

    def _add_reservation_busy_time(self, job: Any, from_s: int, until_s: int, sign: int = 1) -> None:
        """Count an interval as time in which the job's reservation was in use, or subtract it if `sign` is -1."""
        for resv in self._reservations.get(job.resvid, ()):
            for hour, seconds in self._split_by_hour(max(from_s, resv.start), min(until_s, resv.end)):
                self._busy_s[hour, resv.id, resv.start] += sign * seconds

    def _charge(self, job: Any, from_s: int, until_s: int, amounts: dict[int, int], sign: int = 1) -> None:
        """Charge an interval's TRES to the job's association and wckey and, outside reservations, to the cluster."""
        owners = [(ASSOCIATION, job.associd, str(job.qosid))]
        owners += [(WCKEY, job.uid, job.wckey[:255].rstrip(" "))] if job.wckey else []  # as MariaDB compares keys
        for hour, seconds in self._split_by_hour(from_s, until_s) if amounts else ():
            for tres_id, amount in amounts.items():
                for owner in owners:
                    self._charged[hour, *owner, tres_id] += sign * seconds * amount
        if not job.resvid:
            self._add_cluster_time("alloc", from_s, until_s, amounts, sign)

    def _add_reservation(self, resv: Any) -> None:
        """Count a reservation as cluster usage and split its unused time among its associations."""
        amounts, assoc_ids = _parse_tres(resv.tres_str), parse_numbers((resv.assocs or "").split(","))
        self._add_cluster_time("pdown" if resv.flags & _MAINT_FLAG else "alloc", resv.start, resv.end, amounts)
        for hour, seconds in self._split_by_hour(resv.start, resv.end):
            unused_s = max(0, seconds - self._busy_s[hour, resv.id, resv.start])
            for tres_id, amount in amounts.items():
                for assoc_id in assoc_ids:
                    self._charged[hour, ASSOCIATION, assoc_id, str(NORMAL_QOS_ID), tres_id] += (
                        unused_s * amount // len(assoc_ids)
                    )

    def rows(self) -> Iterator[dict[str, Any]]:
        """Yield the hourly rows for the usage table."""
        names = ("start", "whose", "id", "part", "tres", "count", *SECONDS_COLUMNS)
        for key, seconds in self._charged.items():
            if seconds > 0:
                yield dict(zip(names, (*key, 0, min(seconds, _MAX_HOURLY_SECONDS), 0, 0, 0, 0, 0), strict=True))
        for (hour, tres_id), totals in self._cluster_usage.items():
            remaining, parts = min(totals["total"] or totals["alloc"], _MAX_HOURLY_SECONDS), []
            for category in ("alloc", "down", "pdown", "plan"):
                parts.append(min(totals[category], remaining))
                remaining -= parts[-1]
            *used, plan = parts
            values = (
                hour,
                CLUSTER,
                0,
                "",
                tres_id,
                totals["count"],
                *used,
                remaining,
                plan,
                min(totals["plan"] - plan, _MAX_HOURLY_SECONDS),
            )
            yield dict(zip(names, values, strict=True))
