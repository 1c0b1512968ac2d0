"""A slurmctld's reservations as records."""

from __future__ import annotations

from collections.abc import Iterable

from flurm.bridge import users
from flurm.bridge.reservations import FIELDS, LISTS, flag_words
from flurm.core.jobs.targets import parse_array
from flurm.core.places.asks import counts_in
from flurm.core.records.bits import as_mask
from flurm.core.records.reservations import Reservation
from flurm.sched.calendars import utc_offset_s
from protocol.hostlist import expand
from protocol.messages import DbReservation, ReservationInfo

__all__ = ["in_its_row", "reservation_of"]

FIRST_ID = 1_000_000
"""Above those by which the site's history knows its earlier reservations: slurmctld does not tell them."""


def reservation_of(info: ReservationInfo, place: int, now_s: int) -> Reservation:
    """As it was at the moment of asking."""
    lists = {field: tuple(filter(None, (getattr(info, name) or "").split(","))) for field, name in LISTS.items()}
    uids = {name: users.uid_of(name) for name in (each.removeprefix("-") for each in lists["users"])}
    ranges = {each.core_spec_node_name or "": parse_array(each.core_spec_core_id or "") for each in info.core_spec}
    cores, flags = {name: as_mask(each.tasks) for name, each in ranges.items() if each}, flag_words(info.flags)
    return Reservation(
        info.name or "", FIRST_ID + place, info.start_time, info.end_time, flags,
        lead_s=max(0, info.start_time - now_s), utc_offset_s=utc_offset_s(info.start_time),
        nodes=tuple(expand(info.node_list)) if info.node_list else (), node_count=info.node_cnt, cores=cores,
        core_counts=tuple(each.bit_count() for each in cores.values()), gres=_gres(info.tres_str),
        uids={name: -1 if uid is None else uid for name, uid in uids.items()},
        used_s=now_s, has_begun=info.start_time <= now_s and "TIME_FLOAT" not in flags,
    ).with_(**lists, **{field: getattr(info, name) for field, name in FIELDS.items()})  # fmt: skip


def in_its_row(known: Reservation, rows: Iterable[DbReservation]) -> Reservation | None:
    """With the id of its last row in the history, where its jobs and changes go on; None where it has none."""
    own = (row for row in rows if (row.name, row.time_end) == (known.name, known.end_s))
    row = max(own, key=lambda row: row.time_start, default=None)
    if row is None:
        return None
    return known.with_(id=row.id, changed_s=row.time_start if row.time_start > known.start_s else 0)


def _gres(tres: str | None) -> str | None:
    """As it would be asked for. In TRES the count of a name includes those of its types."""
    counts = counts_in(tres)
    for (name, kind), count in list(counts.items()):
        if kind and (name, "") in counts:
            counts[name, ""] -= count
    asked = (f"gres/{':'.join(filter(None, key))}={count}" for key, count in counts.items() if count > 0)
    return ",".join(asked) or None
