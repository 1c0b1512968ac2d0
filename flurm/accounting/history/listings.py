"""Events, reservations, transactions and the audit trail, as sacctmgr and sreport read them."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from itertools import islice, starmap
from typing import Any

import sqlalchemy as sa

from flurm.accounting import tres
from flurm.accounting.history import schema as t
from flurm.accounting.history.job_filter import numbers, one_of
from flurm.accounting.registry import shown
from flurm.accounting.registry.draft import Draft, Words, among, words
from flurm.accounting.reports import Deed
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.case import lowered
from flurm.core.records.registry import CPU
from protocol import hostlist
from protocol import messages as wire
from protocol.constants import NODE_STATE_BASE
from protocol.dbd_constants import EventCondFlag, EventType

__all__ = ["deeds", "events", "reservations", "transactions"]

_JOB = re.compile(r"[^,\[]+(?:\[[^]]*])?")
"""One of a list such as `7,12_[1,3]`."""
_NO_CUT = r"(?!(?<=\d)\d)"
"""A place that is not within a number."""
_Run = tuple[int, int, str | None]
"""A job's start, its end, and the TRES that it had."""


def _during(table: sa.Table, start_s: int, end_s: int) -> Any:
    return table.select().where(table.c.end >= start_s, table.c.start < (end_s or t.NEVER)).order_by(*table.primary_key)


def _mentions(text: str | None, wanted: Words) -> bool:
    return not wanted or any(each in lowered(text or "") for each in words(wanted))


def _is_in_state(state: int, wanted: int) -> bool:
    return bool(state & wanted & ~NODE_STATE_BASE) or state & NODE_STATE_BASE == wanted


def events(cond: wire.DbEventCond, draft: Draft, connection: sa.Connection) -> wire.DbdEvents:
    """DBD_GET_EVENTS."""
    start_s = t.NEVER if cond.cond_flags & EventCondFlag.OPEN else cond.period_start
    nodes, most_cpus = set(hostlist.expand_untrusted(cond.node_list)), cond.cpus_max or cond.cpus_min or t.NEVER
    return wire.DbdEvents(
        [
            wire.DbEvent(
                r.cluster, r.cluster_nodes, kind, r.node_name or None, r.start, r.end % t.NEVER, r.reason,
                r.reason_uid, r.state, r.tres_str,
            )
            for r in connection.execute(_during(t.events, start_s, cond.period_end))
            if cond.event_type in (EventType.ALL, kind := EventType.NODE if r.node_name else EventType.CLUSTER)
            and among(r.cluster, cond.cluster_list)
            and (not nodes or r.node_name in nodes)
            and among(r.reason_uid, cond.reason_uid_list)
            and _mentions(r.reason, cond.reason_list)
            and cond.cpus_min <= tres.amounts(r.tres_str).get(CPU, 0) <= most_cpus
            and (not cond.state_list or any(_is_in_state(r.state, each) for each in numbers(cond.state_list)))
        ]
    )  # fmt: skip


def reservations(cond: wire.DbReservationCond, draft: Draft, connection: sa.Connection) -> wire.DbdReservations:
    """DBD_GET_RESVS: a time that has a start and no end ends now."""
    end_s = cond.time_end or (draft.now_s + 1 if cond.time_start else 0)
    rows = [
        row
        for row in connection.execute(_during(t.reservations, cond.time_start, end_s))
        if row.start < row.end
        and among(row.cluster, cond.cluster_list)
        and among(row.id, cond.id_list)
        and among(row.name, cond.name_list)
        and (not cond.flags or cond.flags & row.flags)
        and (not cond.nodes or hostlist.intersect(cond.nodes, row.nodes))
    ]
    runs = _runs_in(rows, draft.now_s, connection) if rows else {}
    return wire.DbdReservations([_reservation(row, runs[row.cluster, row.id], draft) for row in rows])


def _runs_in(rows: list[Any], now_s: int, connection: sa.Connection) -> dict[tuple[str, int], list[_Run]]:
    """The jobs of these reservations, by cluster and id. No index leads to them: so one search is for all."""
    job, found = t.jobs.c, defaultdict(list)
    then = job.end > min(row.start for row in rows), job.start.between(1, min(max(row.end for row in rows), now_s))
    query = sa.select(job.cluster, job.resvid, job.start, job.end, job.tres_alloc_str)
    for cluster, number, *run in connection.execute(query.where(one_of(job.resvid, (r.id for r in rows)), *then)):
        found[cluster, number].append(tuple(run))
    return found


def _reservation(row: Any, runs: list[_Run], draft: Draft) -> wire.DbReservation:
    held, from_s, until_s = tres.amounts(row.tres_str), row.start, min(row.end, draft.now_s)
    used: Counter[int] = Counter()
    for start_s, end_s, had in runs:
        if start_s < until_s and end_s > from_s:
            seconds = max(0, min(end_s, until_s) - max(start_s, from_s))
            used.update({kind: seconds * max(amount, 0) for kind, amount in tres.amounts(had).items()})
    kinds = sorted((each for each in draft.registry.tres.values() if held.get(each.id, 0) > 0), key=lambda e: e.id)
    return wire.DbReservation(
        row.assocs and row.assocs.strip(","),
        row.cluster, row.comment, row.flags & t.UNSIGNED, row.id, row.name, row.nodes, row.node_inx,
        time_start=row.start,
        time_end=row.end,
        tres_str=row.tres_str,
        tres_list=[shown.tres(each, held[each.id], used[each.id]) for each in kinds],
        unused_wall=max(0.0, until_s - row.start - used[CPU] / (held.get(CPU) or 1)),
    )  # fmt: skip


def transactions(cond: wire.DbTxnCond, draft: Draft, connection: sa.Connection) -> wire.DbdTxns:
    """DBD_GET_TXN: where users or accounts are private, those that the client has made."""
    table, is_private = t.transactions, any(map(draft.hides, ("users", "accounts", "jobs")))
    then = table.select().where(table.c.time.between(cond.time_start, cond.time_end or t.NEVER))
    return wire.DbdTxns(
        [
            wire.DbTxn(r.accts, r.action, r.actor_name, r.clusters, r.id, r.set_info, r.time, r.users, r.where_query)
            for r in connection.execute(then.order_by(*table.primary_key))
            if (not is_private or r.actor_name == draft.name)
            and among(r.action, cond.action_list)
            and among(r.actor_name, cond.actor_list)
            and among(r.id, cond.id_list)
            and among(r.accts, cond.acct_list)
            and among(r.users, cond.user_list)
            and among(r.clusters, cond.cluster_list)
            and _mentions(r.set_info, cond.info_list)
            and _mentions(r.where_query, cond.name_list)
        ]
    )


def deeds(connection: sa.Connection, since_s: int, uid: int | None, target: str | None, most: int) -> list[Deed]:
    """The last lines of the audit trail, the oldest first."""
    deed = t.deeds.c
    query = sa.select(*(deed[name] for name in Deed.__struct_fields__)).where(deed.time >= since_s)
    query = query if uid is None else query.where(deed.uid == uid)
    query = query.order_by(deed.time.desc(), deed.entry.desc())
    if not target:
        return [Deed(*row) for row in reversed(connection.execute(query.limit(most)).all())]
    job = parse_target(target)
    may_cover = deed.action.endswith(" node") if job is None else deed.target.contains(str(job.job_id))
    with connection.execute(query.where(deed.target.contains(target, autoescape=True) | may_cover)) as rows:
        found = (each for each in starmap(Deed, rows) if _is_about(each, target, job))
        return list(islice(found, most))[::-1]


def _is_about(deed: Deed, text: str, job: Target | None) -> bool:
    """Whether it means that job or node, also among others, or has this text in its target: n1 is not in n10."""
    if job is not None:
        jobs = _JOB.findall(deed.target.partition(".")[0]) if deed.action.endswith((" job", " step")) else ()
        return text == deed.target or any(each is not None and _overlap(each, job) for each in map(parse_target, jobs))
    if re.search(_NO_CUT + re.escape(text) + _NO_CUT, deed.target, re.IGNORECASE):
        return True
    try:
        return deed.target.upper() == "ALL" or bool(hostlist.intersect(text, deed.target))
    except hostlist.HostlistError:
        return False


def _overlap(one: Target, other: Target) -> bool:
    has_tasks = one.tasks is None or other.tasks is None or bool(one.tasks & other.tasks)
    return one.job_id == other.job_id and has_tasks and (one.part == other.part or None in (one.part, other.part))
