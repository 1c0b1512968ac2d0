"""Usage queries for sreport: clusters, associations and wckeys with their rolled-up usage."""

from collections import Counter, defaultdict
from typing import Any

import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.history.database import columns_equal
from flurm.accounting.history.rollup import ASSOCIATION, CLUSTER, SECONDS_COLUMNS, WCKEY
from flurm.accounting.registry import clusters, filters, wckeys
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge.accounting import to_wire
from flurm.bridge.accounting.name_filters import matches_filter
from flurm.core.records.registry import Tres
from flurm.slurm.periods import DAY, HOUR, HOUR_S, MONTH, day_start, hour_start, month_start
from flurm.slurm.step_usage import tres_record
from protocol import messages as wire
from protocol.dbd_constants import AssocCondFlag
from protocol.versions import Version

u = t.usage.c
_MAX_ZONE_SPREAD_S = 26 * HOUR_S
"""The largest difference between two time zones."""


def _usage_window(cond: Any, owner_kind: int, txn: RegistryTransaction, connection: sa.Connection) -> tuple[int, Any]:
    """Return an sreport filter's start time and an SQL condition for its usage rows.

    The rows are those of the coarsest period (month, day or hour) that fits the window, which defaults to yesterday.
    `owner_kind` is CLUSTER, ASSOCIATION or WCKEY.
    """
    start_s = hour_start(cond.usage_start + HOUR_S // 2) if cond.usage_start else day_start(txn.now_s, -1)
    end_s = max(hour_start(cond.usage_end + HOUR_S - 1) if cond.usage_end else day_start(txn.now_s), start_s + HOUR_S)
    names = [name for name in txn.registry.sites if matches_filter(name, cond.cluster_list)]
    in_clusters = u.cluster.in_(names)
    within = in_clusters & u.start.between(start_s, end_s - 1)
    for period, start_of in ((MONTH, month_start), (DAY, day_start)):
        if (start_of(start_s), start_of(end_s)) == (start_s, end_s):
            near = (
                in_clusters
                & u.start.between(start_s - _MAX_ZONE_SPREAD_S, end_s - 1)
                & columns_equal(t.usage, period=period, whose=CLUSTER)
            )
            starts = connection.scalars(sa.select(u.start).where(near).distinct()).all()
            # otherwise they were rolled up in another time zone
            if all(start_of(time_s) == time_s for time_s in starts):
                return start_s, within & columns_equal(t.usage, period=period, whose=owner_kind)
    return start_s, within & columns_equal(t.usage, period=HOUR, whose=owner_kind)


def _sum_allocated_seconds(connection: sa.Connection, where: Any) -> Any:
    """Return `(cluster, id, part, TRES id, seconds)` totals of the matching usage rows.

    `id` and `part` are the association and QOS ids, or the uid and wckey name.
    """
    key = u.cluster, u.id, u.part, u.tres
    return connection.execute(sa.select(*key, sa.func.sum(u.alloc_secs)).where(where).group_by(*key).order_by(*key))


def _tres_record(txn: RegistryTransaction, tres_id: int, count: int = 0) -> wire.DbTresNoalloc:
    """Build the slurmdbd record of a TRES with the given count. An unknown id gets the type `?`."""
    return tres_record(
        next((row for row in txn.registry.tres.values() if row.id == tres_id), Tres("?", tres_id)), count
    )


def get_clusters(cond: wire.DbClusterCond, txn: RegistryTransaction, connection: sa.Connection) -> wire.DbdClusters:
    """Handle DBD_GET_CLUSTERS: return clusters with their current TRES and nodes, and usage if requested."""
    records = [
        cluster
        for cluster in clusters.get(cond, txn)
        if not txn.registry.sites[cluster.name or ""].deleted  # slurmdbd remembers a deleted cluster only for its jobs
        or connection.scalar(sa.select(t.jobs.c.cluster).where(t.jobs.c.cluster == cluster.name).limit(1))
    ]
    for cluster in records:
        for event in connection.execute(
            t.events.select().where(columns_equal(t.events, cluster=cluster.name, node_name="", end=t.NEVER))
        ):
            cluster.tres_str, cluster.nodes = event.tres_str, event.cluster_nodes
        if cond.with_usage:
            query = (
                t.usage.select()
                .where(_usage_window(cond, CLUSTER, txn, connection)[1], u.cluster == cluster.name)
                .order_by(u.start)
            )
            cluster.accounting_list = [
                wire.DbClusterAccounting(
                    tres_rec=_tres_record(txn, row["tres"], row["count"]),
                    period_start=row["start"],
                    **{name: row[name] for name in SECONDS_COLUMNS},
                )
                for row in connection.execute(query).mappings()
            ]
    return wire.DbdClusters(records)


def attach_association_usage(
    records: list[wire.DbAssocMembers], cond: wire.DbAssocCond, txn: RegistryTransaction, connection: sa.Connection
) -> None:
    """Set each association's `accounting_list`. An account's usage includes that of its descendants.

    With PrivateData=usage, only associations that the client owns or coordinates get usage.
    """
    registry, (start_s, where) = txn.registry, _usage_window(cond, ASSOCIATION, txn, connection)
    by_id = {(assoc.cluster, assoc.id): assoc for assoc in registry.associations.values()}
    by_qos = AssocCondFlag.QOS_USAGE in filters.condition_flags(cond)
    sums: dict[tuple[str | None, int], Counter[tuple[int, int]]] = defaultdict(Counter)
    for cluster, assoc_id, qos, tres_id, seconds in _sum_allocated_seconds(connection, where):
        for ancestor in (
            registry.lineage(by_id.get((cluster, assoc_id))) if not by_qos or matches_filter(qos, cond.qos_list) else ()
        ):
            sums[cluster, ancestor.id][int(qos) if by_qos else 0, tres_id] += int(seconds)
    for assoc in records:
        if (
            not txn.is_hidden("usage")
            or txn.is_caller(assoc.user or "")
            or txn.can_manage(assoc.acct or "", assoc.cluster)
        ):
            assoc.accounting_list = [
                wire.DbAccounting(seconds, _tres_record(txn, tres_id), assoc.id, qos, start_s)
                for (qos, tres_id), seconds in sorted(sums[assoc.cluster, assoc.id].items())
            ]


def get_wckeys(cond: wire.DbWckeyCond, txn: RegistryTransaction, connection: sa.Connection) -> wire.DbdWckeys:
    """Handle DBD_GET_WCKEYS: return registered wckeys and any others that known users' jobs were charged to."""
    registry, (start_s, where), used = txn.registry, _usage_window(cond, WCKEY, txn, connection), defaultdict(list)
    ever_used = u.cluster.in_(list(registry.sites)), columns_equal(t.usage, period=MONTH, whose=WCKEY)
    job_wckeys = [
        wckeys.resolve_job_wckey(registry, cluster, registry.names[uid], wckey)
        for cluster, uid, name in connection.execute(sa.select(u.cluster, u.id, u.part).where(*ever_used).distinct())
        if uid in registry.names
        for wckey in (name, name.removeprefix("*"))  # `*` marks use as a default; list the plain name too
    ]
    for cluster, uid, name, tres_id, seconds in _sum_allocated_seconds(connection, where) if cond.with_usage else ():
        if uid == txn.uid or not txn.is_hidden("usage"):
            used[cluster, uid, name].append(
                wire.DbAccounting(int(seconds), _tres_record(txn, tres_id), period_start=start_s)
            )
    if cond.name_list and txn.version >= Version.V26_05:  # a name also matches its use as a default
        cond = replace(cond, name_list=[*cond.name_list, *(f"*{wckey}" for wckey in cond.name_list)])
    records = [to_wire.RegistryView(registry).wckey(row) for row in wckeys.find_wckeys(cond, txn, job_wckeys)]
    for wckey in records:
        wckey.accounting_list = used.get((wckey.cluster, wckey.uid, wckey.name))
    return wire.DbdWckeys(records)
