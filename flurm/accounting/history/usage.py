"""Clusters, associations and keys with their usage, as sreport asks for them."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any

import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import having
from flurm.accounting.history.rollup import ASSOCIATION, CLUSTER, SECONDS, WCKEY
from flurm.accounting.periods import DAY, HOUR, HOUR_S, MONTH, day_of, hour_of, month_of
from flurm.accounting.registry import choosing, clusters, shown, wckeys
from flurm.accounting.registry.draft import Draft, among
from flurm.core.records.registry import Tres
from protocol import messages as wire
from protocol.dbd_constants import AssocCondFlag
from protocol.versions import Version

__all__ = ["of_associations", "of_clusters", "of_wckeys"]

u = t.usage.c
_ZONES_S = 26 * HOUR_S
"""How far time zones lie apart."""


def _asked(cond: Any, whose: int, draft: Draft, connection: sa.Connection) -> tuple[int, Any]:
    """The beginning of a filter's time, yesterday where it has none, and the rows of the longest periods that fit."""
    start_s = hour_of(cond.usage_start + HOUR_S // 2) if cond.usage_start else day_of(draft.now_s, -1)
    end_s = max(hour_of(cond.usage_end + HOUR_S - 1) if cond.usage_end else day_of(draft.now_s), start_s + HOUR_S)
    names = [name for name in draft.registry.sites if among(name, cond.cluster_list)]
    ours = u.cluster.in_(names)
    within = ours & u.start.between(start_s, end_s - 1)
    for period, begin in ((MONTH, month_of), (DAY, day_of)):
        if (begin(start_s), begin(end_s)) == (start_s, end_s):
            near = ours & u.start.between(start_s - _ZONES_S, end_s - 1) & having(t.usage, period=period, whose=CLUSTER)
            starts = connection.scalars(sa.select(u.start).where(near).distinct()).all()
            if all(begin(each) == each for each in starts):  # else they were added up in another time zone
                return start_s, within & having(t.usage, period=period, whose=whose)
    return start_s, within & having(t.usage, period=HOUR, whose=whose)


def _sums(connection: sa.Connection, where: Any) -> Any:
    key = u.cluster, u.id, u.part, u.tres
    return connection.execute(sa.select(*key, sa.func.sum(u.alloc_secs)).where(where).group_by(*key).order_by(*key))


def _tres(draft: Draft, number: int, count: int = 0) -> wire.DbTresNoalloc:
    return shown.tres(
        next((each for each in draft.registry.tres.values() if each.id == number), Tres("?", number)), count
    )


def of_clusters(cond: wire.DbClusterCond, draft: Draft, connection: sa.Connection) -> wire.DbdClusters:
    """DBD_GET_CLUSTERS."""
    found = clusters.get(cond, draft)
    for each in found:
        for has in connection.execute(
            t.events.select().where(having(t.events, cluster=each.name, node_name="", end=t.NEVER))
        ):
            each.tres_str, each.nodes = has.tres_str, has.cluster_nodes
        if cond.with_usage:
            its = (
                t.usage.select()
                .where(_asked(cond, CLUSTER, draft, connection)[1], u.cluster == each.name)
                .order_by(u.start)
            )
            each.accounting_list = [
                wire.DbClusterAccounting(
                    tres_rec=_tres(draft, row["tres"], row["count"]),
                    period_start=row["start"],
                    **{name: row[name] for name in SECONDS},
                )
                for row in connection.execute(its).mappings()
            ]
    return wire.DbdClusters(found)


def of_associations(
    found: list[wire.DbAssocMembers], cond: wire.DbAssocCond, draft: Draft, connection: sa.Connection
) -> None:
    """Give these theirs; an account's is that of all below it. Under PrivateData=usage only what is the client's."""
    registry, (start_s, where) = draft.registry, _asked(cond, ASSOCIATION, draft, connection)
    by_id = {(each.cluster, each.id): each for each in registry.associations.values()}
    by_qos = AssocCondFlag.QOS_USAGE in choosing.wishes(cond)
    sums: dict[tuple[str | None, int], Counter[tuple[int, int]]] = defaultdict(Counter)
    for cluster, number, qos, kind, seconds in _sums(connection, where):
        for above in registry.lineage(by_id.get((cluster, number))) if not by_qos or among(qos, cond.qos_list) else ():
            sums[cluster, above.id][int(qos) if by_qos else 0, kind] += int(seconds)
    for each in found:
        if not draft.hides("usage") or draft.is_he(each.user or "") or draft.looks_after(each.acct or "", each.cluster):
            each.accounting_list = [
                wire.DbAccounting(seconds, _tres(draft, kind), each.id, qos, start_s)
                for (qos, kind), seconds in sorted(sums[each.cluster, each.id].items())
            ]


def of_wckeys(cond: wire.DbWckeyCond, draft: Draft, connection: sa.Connection) -> wire.DbdWckeys:
    """DBD_GET_WCKEYS: those of the registry, and all others to which its users' jobs have been charged."""
    registry, (start_s, where), used = draft.registry, _asked(cond, WCKEY, draft, connection), defaultdict(list)
    ever = u.cluster.in_(list(registry.sites)), having(t.usage, period=MONTH, whose=WCKEY)
    others = [
        wckeys.named_by_a_job(registry, cluster, registry.names[uid], each)
        for cluster, uid, name in connection.execute(sa.select(u.cluster, u.id, u.part).where(*ever).distinct())
        if uid in registry.names
        for each in (name, name.removeprefix("*"))  # the star marks a default, which is a key as well
    ]
    for cluster, uid, name, kind, seconds in _sums(connection, where) if cond.with_usage else ():
        if uid == draft.uid or not draft.hides("usage"):
            used[cluster, uid, name].append(wire.DbAccounting(int(seconds), _tres(draft, kind), period_start=start_s))
    if cond.name_list and draft.version >= Version.V26_05:  # a key's name means its use as a default too
        cond = replace(cond, name_list=[*cond.name_list, *(f"*{each}" for each in cond.name_list)])
    found = [shown.Shown(registry).wckey(row) for row in wckeys.chosen(cond, draft, others)]
    for each in found:
        each.accounting_list = used.get((each.cluster, each.uid, each.name))
    return wire.DbdWckeys(found)
