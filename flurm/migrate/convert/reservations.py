"""Import of slurmctld's reservations."""

from collections.abc import Iterable

from flurm.bridge.reservations import LIST_FIELDS, SCALAR_FIELDS, flags_from_wire
from flurm.core.jobs.targets import parse_array
from flurm.core.records.bits import as_mask
from flurm.core.records.reservations import Reservation
from flurm.core.select.gres_request import parse_gres_counts
from flurm.sched.local_time import utc_offset_s
from flurm.slurm import name_service
from protocol.hostlist import expand
from protocol.messages import DbReservation, ReservationInfo

FIRST_ID = 1_000_000
"""slurmctld does not report reservation IDs. This is above those already in the site's accounting history."""


def convert_reservation(info: ReservationInfo, index: int, now_s: int) -> Reservation:
    """Convert a reservation that was fetched from slurmctld at `now_s`, in the state it had then.

    slurmctld reports no ID, so one is derived from `index`, the reservation's position in the list.
    """
    lists = {field: tuple(filter(None, (getattr(info, name) or "").split(","))) for field, name in LIST_FIELDS.items()}
    uids = {name: name_service.uid_of(name) for name in (item.removeprefix("-") for item in lists["users"])}
    ranges = {item.core_spec_node_name or "": parse_array(item.core_spec_core_id or "") for item in info.core_spec}
    cores, flags = {name: as_mask(item.tasks) for name, item in ranges.items() if item}, flags_from_wire(info.flags)
    return Reservation(
        info.name or "", FIRST_ID + index, info.start_time, info.end_time, flags,
        lead_s=max(0, info.start_time - now_s), utc_offset_s=utc_offset_s(info.start_time),
        nodes=tuple(expand(info.node_list)) if info.node_list else (), node_count=info.node_cnt, cores=cores,
        core_counts=tuple(item.bit_count() for item in cores.values()), gres=_gres_request(info.tres_str),
        uids={name: -1 if uid is None else uid for name, uid in uids.items()},
        used_s=now_s, has_begun=info.start_time <= now_s and "TIME_FLOAT" not in flags,
    ).with_(**lists, **{field: getattr(info, name) for field, name in SCALAR_FIELDS.items()})  # fmt: skip


def with_accounting_id(reservation: Reservation, rows: Iterable[DbReservation]) -> Reservation | None:
    """Return the reservation with the ID of its latest accounting row, or None if it has no row.

    Its later jobs and changes are then recorded under the same ID.
    """
    matching = (row for row in rows if (row.name, row.time_end) == (reservation.name, reservation.end_s))
    row = max(matching, key=lambda row: row.time_start, default=None)
    if row is None:
        return None
    return reservation.with_(id=row.id, changed_s=row.time_start if row.time_start > reservation.start_s else 0)


def _gres_request(tres: str | None) -> str | None:
    """Convert a reservation's TRES string to a GRES request, or None if it has no GRES."""
    counts = parse_gres_counts(tres)
    # In a TRES string, the untyped count includes the typed counts.
    for (name, kind), count in list(counts.items()):
        if kind and (name, "") in counts:
            counts[name, ""] -= count
    entries = (f"gres/{':'.join(filter(None, key))}={count}" for key, count in counts.items() if count > 0)
    return ",".join(entries) or None
