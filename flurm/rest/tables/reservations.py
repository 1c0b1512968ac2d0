"""Reservations and licenses."""

from __future__ import annotations

from flurm.accounting import tres
from flurm.rest.kinds import BOOL, COMMAS, HOSTS, LIMIT32, MOMENT, NOTHING, SECONDS, TEXT, U32
from flurm.rest.shapes import Many, Row, Shape, whole_record
from flurm.rest.tables import words
from flurm.rest.tables.common import AMOUNT
from protocol.constants import INFINITE, NO_VAL
from protocol.messages import DbTresNoalloc, LicenseInfo, ReservationUpdate

__all__ = ["LICENSE", "RESERVATION", "RESERVATION_UPDATE"]

_CORES = Shape("reserved_cores", Row("node", TEXT, "core_spec_node_name"), Row("core", TEXT, "core_spec_core_id"))
RESERVATION = Shape(
    "reservation_info",
    Row("accounts", TEXT),
    Row("burst_buffer", TEXT),
    Row("core_count", U32, "core_cnt"),
    Row("core_specializations", Many(_CORES), "core_spec"),
    Row("end_time", MOMENT),
    Row("features", TEXT),
    Row("flags", words.RESERVATION_FLAGS),
    Row("groups", TEXT),
    Row("licenses", TEXT),
    Row("max_start_delay", U32),
    Row("name", TEXT),
    Row("node_count", U32, "node_cnt"),
    Row("node_list", TEXT),
    Row("partition", TEXT),
    Row("purge_completed.time", LIMIT32, "purge_comp_time"),
    Row("start_time", MOMENT),
    Row("watts", NOTHING, whole_record, until=44),
    Row("tres", TEXT, "tres_str"),
    Row("users", TEXT),
)


def _tres(wish: ReservationUpdate) -> list[DbTresNoalloc]:
    pairs = (each.rpartition("=") for each in (wish.tres_str or "").split(",") if each)
    return [_amount(*name.partition("/")[::2], int(count)) for name, _, count in pairs]


def _amount(kind: str, name: str, count: int) -> DbTresNoalloc:
    return DbTresNoalloc(type=kind, name=name, count=count)


def _put_tres(wish: ReservationUpdate, amounts: list[DbTresNoalloc]) -> None:
    wish.tres_str = ",".join(f"{tres.name(each.type or '', each.name)}={each.count}" for each in amounts) or None


_MOMENT = MOMENT._replace(
    write=LIMIT32.write, read=lambda given, scene: min(MOMENT.read(given, scene) or NO_VAL, INFINITE)
)
"""Here the wire says with 32 bits that there is none."""
RESERVATION_UPDATE = Shape(
    "reservation_desc_msg",
    Row("accounts", COMMAS),
    Row("burst_buffer", TEXT),
    Row("comment", TEXT),
    Row("core_count", LIMIT32, "core_cnt"),
    Row("duration", LIMIT32),
    Row("end_time", _MOMENT),
    Row("features", TEXT),
    Row("flags", words.RESERVATION_FLAGS),
    Row("groups", COMMAS),
    Row("licenses", COMMAS),
    Row("max_start_delay", LIMIT32),
    Row("name", TEXT),
    Row("node_count", LIMIT32, "node_cnt"),
    Row("node_list", HOSTS),
    Row("partition", TEXT),
    Row("purge_completed.time", LIMIT32, "purge_comp_time"),
    Row("start_time", _MOMENT),
    Row("tres", Many(AMOUNT), _tres, put=_put_tres),
    Row("users", COMMAS),
    make=lambda: ReservationUpdate(duration=NO_VAL),
)


def _free(each: LicenseInfo) -> int:
    return max(each.lic_array_total - each.lic_array_in_use - each.lic_array_last_deficit, 0)


LICENSE = Shape(
    "license",
    Row("LicenseName", TEXT, "lic_array_name"),
    Row("Total", U32, "lic_array_total"),
    Row("Used", U32, "lic_array_in_use"),
    Row("Free", U32, _free),
    Row("Remote", BOOL, "lic_array_remote"),
    Row("Reserved", U32, "lic_array_reserved"),
    Row("LastConsumed", U32, "lic_array_last_consumed"),
    Row("LastDeficit", U32, "lic_array_last_deficit"),
    Row("LastUpdate", SECONDS, "lic_array_last_update"),
    Row("Nodes", TEXT, "lic_array_nodes", since=44),
)
