"""History queries for node events, reservations, transactions and the audit trail."""

import re
from collections import Counter, defaultdict
from itertools import islice, starmap
from typing import Any

import sqlalchemy as sa

from flurm.accounting.event_types import AuditRecord
from flurm.accounting.history import schema as t
from flurm.accounting.history.job_filter import in_numbers, parse_numbers
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge.accounting.name_filters import NameList, lowercase_names, matches_filter
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import CPU
from flurm.slurm import tres
from flurm.slurm.step_usage import tres_record
from protocol import hostlist
from protocol import messages as wire
from protocol.constants import NODE_STATE_BASE
from protocol.dbd_constants import EventCondFlag, EventType

_JOB_ID_ITEM = re.compile(r"[^,\[]+(?:\[[^]]*])?")
"""Matches one item of a job list such as `7,12_[1,3]`."""
_NUMBER_BOUNDARY = r"(?!(?<=\d)\d)"
"""Matches a position that is not between two digits."""
_Run = tuple[int, int, str | None]
"""A job's start time, end time and allocated TRES string."""


def _select_overlapping(table: sa.Table, start_s: int, end_s: int) -> Any:
    """Return a query for the rows whose period overlaps the window. An `end_s` of 0 means no end."""
    return table.select().where(table.c.end >= start_s, table.c.start < (end_s or t.NEVER)).order_by(*table.primary_key)


def _contains_any(text: str | None, terms: NameList) -> bool:
    """Return whether `text` contains any of `terms`, ignoring case. An empty filter matches everything."""
    return not terms or any(term in ascii_lower(text or "") for term in lowercase_names(terms))


def _is_in_state(state: int, requested: int) -> bool:
    """Return whether a node state has the requested base state or shares a flag with it."""
    return bool(state & requested & ~NODE_STATE_BASE) or state & NODE_STATE_BASE == requested


def get_events(cond: wire.DbEventCond, txn: RegistryTransaction, connection: sa.Connection) -> wire.DbdEvents:
    """Handle DBD_GET_EVENTS: return the matching node and cluster events."""
    start_s = t.NEVER if cond.cond_flags & EventCondFlag.OPEN else cond.period_start
    nodes, max_cpus = set(hostlist.expand_untrusted(cond.node_list)), cond.cpus_max or cond.cpus_min or t.NEVER
    return wire.DbdEvents(
        [
            wire.DbEvent(
                r.cluster, r.cluster_nodes, kind, r.node_name or None, r.start, r.end % t.NEVER, r.reason,
                r.reason_uid, r.state, r.tres_str,
            )
            for r in connection.execute(_select_overlapping(t.events, start_s, cond.period_end))
            if cond.event_type in (EventType.ALL, kind := EventType.NODE if r.node_name else EventType.CLUSTER)
            and matches_filter(r.cluster, cond.cluster_list)
            and (not nodes or r.node_name in nodes)
            and matches_filter(r.reason_uid, cond.reason_uid_list)
            and _contains_any(r.reason, cond.reason_list)
            and cond.cpus_min <= tres.parse_amounts(r.tres_str).get(CPU, 0) <= max_cpus
            and (not cond.state_list or any(_is_in_state(r.state, state) for state in parse_numbers(cond.state_list)))
        ]
    )  # fmt: skip


def get_reservations(
    cond: wire.DbReservationCond, txn: RegistryTransaction, connection: sa.Connection
) -> wire.DbdReservations:
    """Handle DBD_GET_RESVS: return the matching reservations with their usage.

    A window with a start but no end extends to the present.
    """
    end_s = cond.time_end or (txn.now_s + 1 if cond.time_start else 0)
    rows = [
        row
        for row in connection.execute(_select_overlapping(t.reservations, cond.time_start, end_s))
        if row.start < row.end
        and matches_filter(row.cluster, cond.cluster_list)
        and matches_filter(row.id, cond.id_list)
        and matches_filter(row.name, cond.name_list)
        and (not cond.flags or cond.flags & row.flags)
        and (not cond.nodes or hostlist.intersect(cond.nodes, row.nodes))
    ]
    runs = _runs_by_reservation(rows, txn.now_s, connection) if rows else {}
    return wire.DbdReservations([_reservation_with_usage(row, runs[row.cluster, row.id], txn) for row in rows])


def _runs_by_reservation(rows: list[Any], now_s: int, connection: sa.Connection) -> dict[tuple[str, int], list[_Run]]:
    """Return the job runs in these reservations, by cluster and reservation id.

    Each run is (start, end, allocated TRES). No index covers this, so one query serves all reservations.
    """
    job, runs = t.jobs.c, defaultdict(list)
    in_window = job.end > min(row.start for row in rows), job.start.between(1, min(max(row.end for row in rows), now_s))
    query = sa.select(job.cluster, job.resvid, job.start, job.end, job.tres_alloc_str)
    for cluster, resv_id, *run in connection.execute(
        query.where(in_numbers(job.resvid, (r.id for r in rows)), *in_window)
    ):
        runs[cluster, resv_id].append(tuple(run))
    return runs


def _reservation_with_usage(row: Any, runs: list[_Run], txn: RegistryTransaction) -> wire.DbReservation:
    """Build a reservation's sreport record with the TRES seconds its jobs used and its unused time.

    `runs` holds the (start, end, allocated TRES) of those jobs.
    """
    reserved, from_s, until_s = tres.parse_amounts(row.tres_str), row.start, min(row.end, txn.now_s)
    used: Counter[int] = Counter()
    for start_s, end_s, allocated in runs:
        if start_s < until_s and end_s > from_s:
            seconds = max(0, min(end_s, until_s) - max(start_s, from_s))
            used.update(
                {tres_id: seconds * max(amount, 0) for tres_id, amount in tres.parse_amounts(allocated).items()}
            )
    tres_rows = sorted(
        (tres_row for tres_row in txn.registry.tres.values() if reserved.get(tres_row.id, 0) > 0), key=lambda e: e.id
    )
    return wire.DbReservation(
        row.assocs and row.assocs.strip(","),
        row.cluster, row.comment, row.flags & t.UINT64_MASK, row.id, row.name, row.nodes, row.node_inx,
        time_start=row.start,
        time_end=row.end,
        tres_str=row.tres_str,
        tres_list=[tres_record(tres_row, reserved[tres_row.id], used[tres_row.id]) for tres_row in tres_rows],
        unused_wall=max(0.0, until_s - row.start - used[CPU] / (reserved.get(CPU) or 1)),
    )  # fmt: skip


def get_transactions(cond: wire.DbTxnCond, txn: RegistryTransaction, connection: sa.Connection) -> wire.DbdTxns:
    """Handle DBD_GET_TXN. If users, accounts or jobs are private, return only the client's own transactions."""
    table, is_private = t.transactions, any(map(txn.is_hidden, ("users", "accounts", "jobs")))
    query = table.select().where(table.c.time.between(cond.time_start, cond.time_end or t.NEVER))
    return wire.DbdTxns(
        [
            wire.DbTxn(r.accts, r.action, r.actor_name, r.clusters, r.id, r.set_info, r.time, r.users, r.where_query)
            for r in connection.execute(query.order_by(*table.primary_key))
            if (not is_private or r.actor_name == txn.name)
            and matches_filter(r.action, cond.action_list)
            and matches_filter(r.actor_name, cond.actor_list)
            and matches_filter(r.id, cond.id_list)
            and matches_filter(r.accts, cond.acct_list)
            and matches_filter(r.users, cond.user_list)
            and matches_filter(r.clusters, cond.cluster_list)
            and _contains_any(r.set_info, cond.info_list)
            and _contains_any(r.where_query, cond.name_list)
        ]
    )


def get_audit_records(
    connection: sa.Connection, since_s: int, uid: int | None, target: str | None, limit: int
) -> list[AuditRecord]:
    """Return the latest `limit` audit records that match the filters, oldest first."""
    columns = t.audit.c
    query = sa.select(*(columns[name] for name in AuditRecord.__struct_fields__)).where(columns.time >= since_s)
    query = query if uid is None else query.where(columns.uid == uid)
    query = query.order_by(columns.time.desc(), columns.entry.desc())
    if not target:
        return [AuditRecord(*row) for row in reversed(connection.execute(query.limit(limit)).all())]
    job = parse_target(target)
    may_cover = columns.action.endswith(" node") if job is None else columns.target.contains(str(job.job_id))
    with connection.execute(query.where(columns.target.contains(target, autoescape=True) | may_cover)) as rows:
        matches = (record for record in starmap(AuditRecord, rows) if _matches_target(record, target, job))
        return list(islice(matches, limit))[::-1]


def _matches_target(record: AuditRecord, text: str, job: Target | None) -> bool:
    """Return whether an audit record's target includes the job, node or text. `n1` does not match `n10`."""
    if job is not None:
        jobs = (
            _JOB_ID_ITEM.findall(record.target.partition(".")[0]) if record.action.endswith((" job", " step")) else ()
        )
        return text == record.target or any(
            target is not None and _targets_overlap(target, job) for target in map(parse_target, jobs)
        )
    if re.search(_NUMBER_BOUNDARY + re.escape(text) + _NUMBER_BOUNDARY, record.target, re.IGNORECASE):
        return True
    try:
        return record.target.upper() == "ALL" or bool(hostlist.intersect(text, record.target))
    except hostlist.HostlistError:
        return False


def _targets_overlap(first: Target, second: Target) -> bool:
    """Return whether two job targets share a job, array task or hetjob component."""
    has_tasks = first.tasks is None or second.tasks is None or bool(first.tasks & second.tasks)
    return (
        first.job_id == second.job_id
        and has_tasks
        and (first.component == second.component or None in (first.component, second.component))
    )
