"""Reports of reservations. Each time of one that repeats has an id of its own; one that floats takes no time."""

from __future__ import annotations

from collections.abc import Iterator

from flurm.accounting import tres
from flurm.accounting.chronicle.jobs import places
from flurm.accounting.reports import Report
from flurm.bridge.reservations import flag_bits
from flurm.core.policy.tres import tracked
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import CPU
from flurm.core.records.reservations import Reservation, lets_in
from flurm.core.reservations.access import cpus_of, tres_of
from flurm.core.watching import Change
from protocol.constants import DbdMessageType as Dbd
from protocol.hostlist import fold
from protocol.messages import DbReservation

__all__ = ["of"]


def of(change: Change) -> Iterator[Report]:
    """Those that have come, changed or gone."""
    cluster = change.outcome.cluster
    before, after = _by_id(change.before), _by_id(cluster)
    for number in sorted(before.keys() | after.keys()):
        was, new = before.get(number), after.get(number)
        if new is None:
            if before[number].end_s > change.command.now_s:
                yield Dbd.DBD_REMOVE_RESV, _told(cluster, before[number], change.command.now_s)
        elif was is None:
            yield Dbd.DBD_ADD_RESV, _told(cluster, new, 0)
        elif was is not new and was != new.with_(used_s=was.used_s, has_begun=was.has_begun):
            yield Dbd.DBD_MODIFY_RESV, _told(cluster, new, was.changed_s or was.start_s)


def _by_id(cluster: Cluster) -> dict[int, Reservation]:
    return {each.id: each for each in cluster.reservations.values() if "TIME_FLOAT" not in each.flags}


def _told(cluster: Cluster, known: Reservation, previous_s: int) -> DbReservation:
    here = lowered(cluster.settings.cluster_name)
    rows = cluster.registry.associations.values() if known.users or known.accounts else ()
    named = tuple(map(lowered, known.users))
    payers = (
        row.id for row in rows
        if row.cluster == here and not row.deleted and bool(row.user) == bool(known.users)
        and lets_in(named, [lowered(row.user)]) and lets_in(known.accounts, [row.account])
    )  # fmt: skip
    return DbReservation(
        assocs=",".join(map(str, sorted(payers))),
        cluster=here,
        comment=known.comment,
        flags=flag_bits(known),
        id=known.id,
        name=known.name,
        nodes=fold(known.nodes),
        node_inx=places(cluster, known.nodes) if known.nodes else None,
        time_end=known.end_s,
        time_start=known.changed_s or known.start_s,
        time_start_prev=previous_s,
        tres_str=tres.text({CPU: cpus_of(cluster, known)} | tracked(cluster, tres_of(known))),
    )
