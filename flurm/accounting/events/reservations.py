"""Reservation accounting events.

Each occurrence of a recurring reservation has its own id. TIME_FLOAT reservations use no time and are not reported.
"""

from collections.abc import Iterator

from flurm.accounting.event_types import AccountingEvent
from flurm.accounting.events.jobs import format_node_indexes
from flurm.bridge.reservations import flags_to_wire
from flurm.core.change_set import ChangeSet
from flurm.core.policy.tres import tracked_amounts
from flurm.core.records.cluster import Cluster
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import CPU
from flurm.core.records.reservations import Reservation, access_list_allows
from flurm.core.reservations.access import reservation_tres, reserved_cpu_count
from flurm.slurm import tres
from protocol.constants import DbdMessageType as Dbd
from protocol.hostlist import fold
from protocol.messages import DbReservation


def reservation_events(change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield events for the reservations that were added, modified or removed."""
    cluster = change.outcome.cluster
    before, after = _by_id(change.before), _by_id(cluster)
    for resv_id in sorted(before.keys() | after.keys()):
        old, new = before.get(resv_id), after.get(resv_id)
        if new is None:
            if before[resv_id].end_s > change.command.now_s:
                yield Dbd.DBD_REMOVE_RESV, _reservation_record(cluster, before[resv_id], change.command.now_s)
        elif old is None:
            yield Dbd.DBD_ADD_RESV, _reservation_record(cluster, new, 0)
        elif old is not new and old != new.with_(used_s=old.used_s, has_begun=old.has_begun):
            yield Dbd.DBD_MODIFY_RESV, _reservation_record(cluster, new, old.changed_s or old.start_s)


def _by_id(cluster: Cluster) -> dict[int, Reservation]:
    """Return the cluster's reservations by id, excluding floating ones."""
    return {resv.id: resv for resv in cluster.reservations.values() if "TIME_FLOAT" not in resv.flags}


def _reservation_record(cluster: Cluster, resv: Reservation, previous_s: int) -> DbReservation:
    """Build a reservation's accounting record, with `previous_s` as its `time_start_prev`."""
    cluster_name = ascii_lower(cluster.settings.cluster_name)
    rows = cluster.registry.associations.values() if resv.users or resv.accounts else ()
    user_names = tuple(map(ascii_lower, resv.users))
    assoc_ids = (
        row.id for row in rows
        if row.cluster == cluster_name and not row.deleted and bool(row.user) == bool(resv.users)
        and access_list_allows(user_names, [ascii_lower(row.user)]) and access_list_allows(resv.accounts, [row.account])
    )  # fmt: skip
    return DbReservation(
        assocs=",".join(map(str, sorted(assoc_ids))),
        cluster=cluster_name,
        comment=resv.comment,
        flags=flags_to_wire(resv),
        id=resv.id,
        name=resv.name,
        nodes=fold(resv.nodes),
        node_inx=format_node_indexes(cluster, resv.nodes) if resv.nodes else None,
        time_end=resv.end_s,
        time_start=resv.changed_s or resv.start_s,
        time_start_prev=previous_s,
        tres_str=tres.format_amounts(
            {CPU: reserved_cpu_count(cluster, resv)} | tracked_amounts(cluster, reservation_tres(resv))
        ),
    )
