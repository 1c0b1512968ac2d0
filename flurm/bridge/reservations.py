"""Handlers for reservation RPCs: `scontrol create`, `update`, `delete` and `show`, and `sinfo -T`."""

import re

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.info.resources import node_bits, node_list
from flurm.bridge.nodes.node_sets import expand_node_sets
from flurm.core.commands import DeleteReservation, SetReservation
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import format_tasks
from flurm.core.outcome import is_operator
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.reservations import PURGE_AFTER_S, Reservation, ReservationRequest, access_list_allows
from flurm.core.reservations import access
from flurm.sched.local_time import utc_offset_s
from flurm.sched.partition_access import has_reservation_group_access
from flurm.sched.timeline import YEAR_S
from flurm.slurm import name_service
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, NO_VAL64, MessageType, PrivateData, ReservationFlag
from protocol.messages.reservations import CoreSpec

_STORED_FLAGS = (
    "MAINT", "HOURLY", "DAILY", "WEEKDAY", "WEEKEND", "WEEKLY", "IGN_JOBS", "ANY_NODES", "STATIC", "PART_NODES",
    "OVERLAP", "FIRST_CORES", "TIME_FLOAT", "REPLACE", "REPLACE_DOWN", "PURGE_COMP", "FLEX", "NO_HOLD_JOBS",
    "MAGNETIC", "USER_DEL", "FORCE_START",
)  # fmt: skip
LIST_FIELDS = {
    "users": "users", "groups": "groups", "accounts": "accounts", "qos": "qos", "allowed_partitions": "allowed_parts",
}  # fmt: skip
_STRING_FIELDS = ("features", "partition", "licenses", "comment")
_DURATION_FIELDS = {"max_start_delay_s": "max_start_delay", "purge_after_s": "purge_comp_time"}
SCALAR_FIELDS = _DURATION_FIELDS | {name: name for name in _STRING_FIELDS}
"""Like LIST_FIELDS, this maps field names of `Reservation` to those of the wire record."""


def flags_from_wire(bits: int, names: tuple[str, ...] = (*_STORED_FLAGS, "SPEC_NODES", "ALL_NODES")) -> tuple[str, ...]:
    """Convert a mask of reservation flags to sorted flag names."""
    return tuple(sorted(name for name in names if bits & ReservationFlag[name]))


def flags_to_wire(reservation: Reservation) -> int:
    """Convert a reservation's flag names to a mask."""
    return sum(int(ReservationFlag[name]) for name in reservation.flags)


def create(record: wire.ReservationUpdate, context: Context) -> Action:
    """Handle REQUEST_CREATE_RESERVATION."""
    return update(record, context, is_new=True)


def update(record: wire.ReservationUpdate, context: Context, *, is_new: bool = False) -> Action:
    """Handle REQUEST_UPDATE_RESERVATION, or create the reservation if `is_new` is set."""
    if record.start_time == INFINITE or any(
        not 0 <= time_s < 1 << 36 for time_s in (record.start_time, record.end_time)
    ):
        return Rejected(Refusal.INVALID_TIME_VALUE)
    spec = _apply_tres(_parse_request(record, context), record)
    if spec is None or record.burst_buffer or record.resv_watts not in (0, NO_VAL):
        return Rejected(Refusal.NOT_SUPPORTED, "only nodes, cores, generic resources and licenses can be reserved")
    if any(name_service.gid_of(name.lstrip("+")) is None for name in spec.lists.get("groups", ()) if name[0] != "-"):
        return Rejected(Refusal.GROUP_ID_MISSING)
    return to_job_manager(SetReservation(context.uid, record.name or "", spec, is_new, now_s=context.now_s))


def _none_if_unset(number: int) -> int | None:
    """Return the number, or None if it is NO_VAL."""
    return None if number == NO_VAL else number


def _parse_request(record: wire.ReservationUpdate, context: Context) -> ReservationRequest:
    """Convert a wire request to the core's reservation request, leaving out TRES=."""
    bits, members = 0 if record.flags == NO_VAL64 else record.flags, ReservationFlag.__members__
    seconds = None if record.duration == NO_VAL else YEAR_S if record.duration == INFINITE else 60 * record.duration
    sign = 1 if bits & ReservationFlag.DUR_PLUS else -1 if bits & ReservationFlag.DUR_MINUS else 0
    lists = _parse_lists(record)
    user_names = (entry.lstrip("+-") for entry in lists.get("users", ()))
    return ReservationRequest(
        start_s=_none_if_unset(record.start_time),
        end_s=_none_if_unset(record.end_time),
        duration_s=None if sign else seconds,
        longer_s=sign * (seconds or 0),
        utc_offset_s=utc_offset_s(_none_if_unset(record.start_time) or context.now_s),
        skips=bool(bits & ReservationFlag.SKIP),
        flags=flags_from_wire(bits, _STORED_FLAGS),
        without_flags=tuple(
            name for name in _STORED_FLAGS if bits & members.get(f"NO_{name}".replace("JOBS", "JOB"), 0)
        ),
        nodes=None if record.node_list is None else expand_node_sets(record.node_list, context),
        node_count=sum(record.node_cnts) or _none_if_unset(record.node_cnt),
        core_counts=tuple(filter(None, (*record.core_cnts, _none_if_unset(record.core_cnt)))) or None,
        lists=lists,
        uids={name: uid for name in user_names if (uid := name_service.uid_of(name)) is not None},
        plain=_parse_plain_fields(record),
    )


def _parse_lists(record: wire.ReservationUpdate) -> dict[str, tuple[str, ...]]:
    """Split the users, groups, accounts, QOS and allowed partitions that a reservation request sets.

    The keys are `Reservation` field names. Accounts and QOS are converted to lower case.
    """
    texts = {field: text for field, name in LIST_FIELDS.items() if (text := getattr(record, name)) is not None}
    lists = {field: tuple(filter(None, text.split(","))) for field, text in texts.items()}
    return lists | {field: tuple(map(ascii_lower, lists[field])) for field in ("accounts", "qos") if field in lists}


def _parse_plain_fields(record: wire.ReservationUpdate) -> dict[str, str | int | None]:
    """Return the texts and durations that a request sets. An empty text clears its field."""
    texts = {name: text or None for name in _STRING_FIELDS if (text := getattr(record, name)) is not None}
    durations = {
        field: number for field, name in _DURATION_FIELDS.items() if (number := getattr(record, name)) != NO_VAL
    }
    return {**texts, **durations}


def _apply_tres(spec: ReservationRequest, record: wire.ReservationUpdate) -> ReservationRequest | None:
    """Apply TRES= as core, node, GRES and license counts. Return None if it requests anything else."""
    licenses, is_per_node = [], record.flags != NO_VAL64 and record.flags & ReservationFlag.TRES_PER_NODE
    for entry in filter(None, (record.tres_str or "").split(",")):
        name, _, count = entry.rpartition("=" if "=" in entry else ":")
        if not count.isdecimal() or not 0 < len(count.lstrip("0")) < 10:
            return None
        if name.lower() == "cpu":
            spec = spec.with_(core_counts=(int(count),))
        elif name.lower() == "node":
            spec = spec.with_(node_count=int(count))
        elif name.lower().startswith("license/"):
            licenses.append(f"{name.partition('/')[2]}:{count}")
        elif re.fullmatch(r"gres/[\w.-]+(:[\w.+-]+)?", name):
            spec = spec.with_(plain=spec.plain | {"gres": f"{spec.plain.get('gres', '')},{name}={count}".lstrip(",")})
        else:
            return None
    if is_per_node:
        return None if licenses else spec.with_(is_per_node=True)
    return spec.with_(plain=spec.plain | {"licenses": ",".join(licenses)}) if licenses else spec


def delete(record: wire.ReservationName, context: Context) -> Action:
    """Handle REQUEST_DELETE_RESERVATION."""
    reservation = context.cluster.reservations.get(record.name or "")
    if reservation is None:
        return authorization.check_permission(authorization.OPERATORS, context) or Rejected(Refusal.RESERVATION_INVALID)
    return to_job_manager(
        DeleteReservation(context.uid, reservation.name, _caller_has_access(reservation, context), now_s=context.now_s)
    )


def may_delete_reservation(reservation: Reservation, context: Context) -> bool:
    """Return whether `delete` would be allowed, for the web UI's button."""
    users_can_delete = context.cluster.settings.users_delete_reservations or reservation.has_flag("USER_DEL")
    return is_operator(context.cluster, context.uid) or (users_can_delete and _caller_has_access(reservation, context))


def _caller_has_access(reservation: Reservation, context: Context) -> bool:
    """Return whether the caller matches the reservation's users, groups and accounts."""
    if not (
        access.allows_user(reservation, context.uid)
        and has_reservation_group_access(reservation, context.uid, name_service.groups_of)
    ):
        return False
    if not reservation.accounts:
        return bool(reservation.users or reservation.groups)
    registry, cluster_name = context.cluster.registry, ascii_lower(context.cluster.settings.cluster_name)
    user = registry.user_by_uid(context.uid)
    rows = (
        row for row in registry.associations.values() if user and (row.cluster, row.user) == (cluster_name, user.name)
    )
    return any(
        access_list_allows(reservation.accounts, {e.account for e in registry.lineage(row)})
        for row in rows
        if not row.deleted
    )


def check_reservation_groups(names: object, user_id: int, cluster: Cluster) -> Rejected | None:
    """Return a rejection if the user is not in the groups of each named reservation, otherwise None."""
    requested = filter(None, map(cluster.reservations.get, str(names).split(","))) if names else ()
    is_member = all(
        has_reservation_group_access(reservation, user_id, name_service.groups_of) for reservation in requested
    )
    return None if is_member else Rejected(Refusal.RESERVATION_ACCESS)


def info(request: wire.ReservationInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_RESERVATION_INFO. With PrivateData=reservations, list only the caller's."""
    reservations, is_private = (
        context.cluster.reservations.values(),
        authorization.is_hidden_from_caller(context, PrivateData.RESERVATIONS),
    )
    visible = (
        resv
        for resv in sorted(reservations, key=lambda resv: resv.id)
        if not is_private or _caller_has_access(resv, context)
    )
    records = [_build_reservation_info(context.cluster, resv.as_of(context.now_s)) for resv in visible]
    return MessageType.RESPONSE_RESERVATION_INFO, wire.ReservationInfoResponse(len(records), context.now_s, records)


def _build_reservation_info(cluster: Cluster, reservation: Reservation) -> wire.ReservationInfo:
    """Build the record that `scontrol show reservation` displays for one reservation."""
    nodes = access.reserved_node_mask(cluster, reservation)
    record = wire.ReservationInfo(
        name=reservation.name,
        start_time=reservation.start_s,
        end_time=reservation.end_s,
        flags=flags_to_wire(reservation),
        node_cnt=nodes.bit_count(),
        node_list=node_list(cluster, nodes),
        node_inx=node_bits(cluster, nodes),
        core_cnt=sum(bits.bit_count() for bits in access.reserved_cores(cluster, reservation).values()),
        core_spec=[CoreSpec(name, format_tasks(bits)) for name, bits in reservation.cores.items()],
        tres_str=_format_tres(cluster, reservation),
        resv_watts=NO_VAL,
    )
    for field, name in LIST_FIELDS.items():
        setattr(record, name, ",".join(getattr(reservation, field)) or None)
    for field, name in SCALAR_FIELDS.items():
        setattr(record, name, getattr(reservation, field))
    record.purge_comp_time = reservation.purge_after_s or PURGE_AFTER_S
    return record


def _format_tres(cluster: Cluster, reservation: Reservation) -> str | None:
    """Format a reservation's TRES string, omitting licenses that accounting does not track."""
    counts = {"cpu": access.reserved_cpu_count(cluster, reservation)} | access.reservation_tres(reservation)
    tracked = (name for name in counts if not name.startswith("license/") or name in cluster.registry.tres)
    return ",".join(f"{name}={counts[name]}" for name in tracked if counts[name]) or None
