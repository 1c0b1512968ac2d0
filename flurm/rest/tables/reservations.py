"""JSON tables for reservations, reservation updates and licenses."""

from flurm.rest.codecs import BOOL, CSV, EMPTY_OBJECT, HOSTS, LIMIT32, TEXT, TIMESTAMP, U32, UNIX_TIME
from flurm.rest.record_codec import ListOf, RecordCodec, Row, whole_record
from flurm.rest.tables import enums
from flurm.rest.tables.common import TRES_COUNT
from flurm.slurm import tres
from protocol.constants import INFINITE, NO_VAL
from protocol.messages import DbTresNoalloc, LicenseInfo, ReservationUpdate

_CORES = RecordCodec("reserved_cores", Row("node", TEXT, "core_spec_node_name"), Row("core", TEXT, "core_spec_core_id"))
RESERVATION = RecordCodec(
    "reservation_info",
    Row("accounts", TEXT),
    Row("burst_buffer", TEXT),
    Row("core_count", U32, "core_cnt"),
    Row("core_specializations", ListOf(_CORES), "core_spec"),
    Row("end_time", TIMESTAMP),
    Row("features", TEXT),
    Row("flags", enums.RESERVATION_FLAGS),
    Row("groups", TEXT),
    Row("licenses", TEXT),
    Row("max_start_delay", U32),
    Row("name", TEXT),
    Row("node_count", U32, "node_cnt"),
    Row("node_list", TEXT),
    Row("partition", TEXT),
    Row("purge_completed.time", LIMIT32, "purge_comp_time"),
    Row("start_time", TIMESTAMP),
    Row("watts", EMPTY_OBJECT, whole_record, until=44),
    Row("tres", TEXT, "tres_str"),
    Row("users", TEXT),
)


def _get_tres(update: ReservationUpdate) -> list[DbTresNoalloc]:
    """Parse the update's TRES string into records."""
    pairs = (item.rpartition("=") for item in (update.tres_str or "").split(",") if item)
    return [_make_tres(*name.partition("/")[::2], int(count)) for name, _, count in pairs]


def _make_tres(kind: str, name: str, count: int) -> DbTresNoalloc:
    """Build a TRES record from its type (such as "gres"), name (such as "gpu") and count."""
    return DbTresNoalloc(type=kind, name=name, count=count)


def _set_tres(update: ReservationUpdate, records: list[DbTresNoalloc]) -> None:
    """Store TRES records in a reservation update as `type/name=count` pairs, or None without any."""
    update.tres_str = (
        ",".join(f"{tres.format_name(item.type or '', item.name)}={item.count}" for item in records) or None
    )


_TIMESTAMP32 = TIMESTAMP._replace(
    write=LIMIT32.write, read=lambda data, context: min(TIMESTAMP.read(data, context) or NO_VAL, INFINITE)
)
"""A timestamp for which the protocol uses the 32-bit NO_VAL to mean unset."""
RESERVATION_UPDATE = RecordCodec(
    "reservation_desc_msg",
    Row("accounts", CSV),
    Row("burst_buffer", TEXT),
    Row("comment", TEXT),
    Row("core_count", LIMIT32, "core_cnt"),
    Row("duration", LIMIT32),
    Row("end_time", _TIMESTAMP32),
    Row("features", TEXT),
    Row("flags", enums.RESERVATION_FLAGS),
    Row("groups", CSV),
    Row("licenses", CSV),
    Row("max_start_delay", LIMIT32),
    Row("name", TEXT),
    Row("node_count", LIMIT32, "node_cnt"),
    Row("node_list", HOSTS),
    Row("partition", TEXT),
    Row("purge_completed.time", LIMIT32, "purge_comp_time"),
    Row("start_time", _TIMESTAMP32),
    Row("tres", ListOf(TRES_COUNT), _get_tres, put=_set_tres),
    Row("users", CSV),
    factory=lambda: ReservationUpdate(duration=NO_VAL),
)


def _free_licenses(info: LicenseInfo) -> int:
    """Return the number of licenses that are neither in use nor part of the last deficit."""
    return max(info.lic_array_total - info.lic_array_in_use - info.lic_array_last_deficit, 0)


LICENSE = RecordCodec(
    "license",
    Row("LicenseName", TEXT, "lic_array_name"),
    Row("Total", U32, "lic_array_total"),
    Row("Used", U32, "lic_array_in_use"),
    Row("Free", U32, _free_licenses),
    Row("Remote", BOOL, "lic_array_remote"),
    Row("Reserved", U32, "lic_array_reserved"),
    Row("LastConsumed", U32, "lic_array_last_consumed"),
    Row("LastDeficit", U32, "lic_array_last_deficit"),
    Row("LastUpdate", UNIX_TIME, "lic_array_last_update"),
    Row("Nodes", TEXT, "lic_array_nodes", since=44),
)
