"""Reservations on the wire: scontrol create, update, delete and show, sinfo -T."""

from __future__ import annotations

import re

from flurm.bridge import rights, users
from flurm.bridge.calls import Answer, Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.nodes.sets import without_sets
from flurm.bridge.shown.resources import node_bits, node_list
from flurm.core.commands import Reserve, Unreserve
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import describe
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.reservations import PURGE_AFTER_S, Reservation, Wish, lets_in
from flurm.core.reservations import access
from flurm.sched.admission import is_in_its_groups
from flurm.sched.calendars import utc_offset_s
from flurm.sched.timeline import YEAR_S
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, NO_VAL64, MessageType, PrivateData, ReservationFlag
from protocol.messages.reservations import CoreSpec

__all__ = ["FIELDS", "LISTS", "create", "delete", "flag_bits", "flag_words", "info", "refusal_by_groups", "update"]

_KEPT = (
    "MAINT", "HOURLY", "DAILY", "WEEKDAY", "WEEKEND", "WEEKLY", "IGN_JOBS", "ANY_NODES", "STATIC", "PART_NODES",
    "OVERLAP", "FIRST_CORES", "TIME_FLOAT", "REPLACE", "REPLACE_DOWN", "PURGE_COMP", "FLEX", "NO_HOLD_JOBS",
    "MAGNETIC", "USER_DEL", "FORCE_START",
)  # fmt: skip
LISTS = {
    "users": "users", "groups": "groups", "accounts": "accounts", "qos": "qos", "allowed_partitions": "allowed_parts",
}  # fmt: skip
_TEXTS = ("features", "partition", "licenses", "comment")
_SECONDS = {"max_start_delay_s": "max_start_delay", "purge_after_s": "purge_comp_time"}
FIELDS = _SECONDS | {name: name for name in _TEXTS}
"""These and the lists: names in a Reservation, and on the wire."""


def flag_words(bits: int, names: tuple[str, ...] = (*_KEPT, "SPEC_NODES", "ALL_NODES")) -> tuple[str, ...]:
    """Flags as the core has them."""
    return tuple(sorted(name for name in names if bits & ReservationFlag[name]))


def flag_bits(reservation: Reservation) -> int:
    """And as the wire has them."""
    return sum(int(ReservationFlag[name]) for name in reservation.flags)


def create(record: wire.ReservationUpdate, context: Context) -> Mapped:
    """REQUEST_CREATE_RESERVATION."""
    return update(record, context, is_new=True)


def update(record: wire.ReservationUpdate, context: Context, *, is_new: bool = False) -> Mapped:
    """REQUEST_UPDATE_RESERVATION."""
    if context.cluster.machine_version < 2:
        return Rejected(Refusal.NOT_SUPPORTED)
    if record.start_time == INFINITE or any(not 0 <= each < 1 << 36 for each in (record.start_time, record.end_time)):
        return Rejected(Refusal.INVALID_TIME_VALUE)
    wish = _with_tres(_wish(record, context), record)
    if wish is None or record.burst_buffer or record.resv_watts not in (0, NO_VAL):
        return Rejected(Refusal.NOT_SUPPORTED, "only nodes, cores, generic resources and licenses can be reserved")
    if any(users.gid_of(name.lstrip("+")) is None for name in wish.lists.get("groups", ()) if name[0] != "-"):
        return Rejected(Refusal.GROUP_ID_MISSING)
    return for_jobs(Reserve(context.uid, record.name or "", wish, is_new, now_s=context.now_s))


def _given(number: int) -> int | None:
    return None if number == NO_VAL else number


def _wish(record: wire.ReservationUpdate, context: Context) -> Wish:
    bits, members = 0 if record.flags == NO_VAL64 else record.flags, ReservationFlag.__members__
    seconds = None if record.duration == NO_VAL else YEAR_S if record.duration == INFINITE else 60 * record.duration
    sign = 1 if bits & ReservationFlag.DUR_PLUS else -1 if bits & ReservationFlag.DUR_MINUS else 0
    texts = {field: text for field, name in LISTS.items() if (text := getattr(record, name)) is not None}
    lists = {field: tuple(filter(None, text.split(","))) for field, text in texts.items()}
    lists |= {field: tuple(map(lowered, lists[field])) for field in ("accounts", "qos") if field in lists}
    named = (word.lstrip("+-") for word in lists.get("users", ()))
    return Wish(
        start_s=_given(record.start_time),
        end_s=_given(record.end_time),
        duration_s=None if sign else seconds,
        longer_s=sign * (seconds or 0),
        utc_offset_s=utc_offset_s(_given(record.start_time) or context.now_s),
        skips=bool(bits & ReservationFlag.SKIP),
        flags=flag_words(bits, _KEPT),
        without_flags=tuple(name for name in _KEPT if bits & members.get(f"NO_{name}".replace("JOBS", "JOB"), 0)),
        nodes=None if record.node_list is None else without_sets(record.node_list, context),
        node_count=sum(record.node_cnts) or _given(record.node_cnt),
        core_counts=tuple(filter(None, (*record.core_cnts, _given(record.core_cnt)))) or None,
        lists=lists,
        uids={name: uid for name in named if (uid := users.uid_of(name)) is not None},
        plain={name: text or None for name in _TEXTS if (text := getattr(record, name)) is not None}
        | {field: number for field, name in _SECONDS.items() if (number := getattr(record, name)) != NO_VAL},
    )


def _with_tres(wish: Wish, record: wire.ReservationUpdate) -> Wish | None:
    """TRES= says counts and licenses in other words; None where it says anything else."""
    licenses, is_per_node = [], record.flags != NO_VAL64 and record.flags & ReservationFlag.TRES_PER_NODE
    for word in filter(None, (record.tres_str or "").split(",")):
        name, _, count = word.rpartition("=" if "=" in word else ":")
        if not count.isdecimal() or not 0 < len(count.lstrip("0")) < 10:
            return None
        if name.lower() == "cpu":
            wish = wish.with_(core_counts=(int(count),))
        elif name.lower() == "node":
            wish = wish.with_(node_count=int(count))
        elif name.lower().startswith("license/"):
            licenses.append(f"{name.partition('/')[2]}:{count}")
        elif re.fullmatch(r"gres/[\w.-]+(:[\w.+-]+)?", name):
            wish = wish.with_(plain=wish.plain | {"gres": f"{wish.plain.get('gres', '')},{name}={count}".lstrip(",")})
        else:
            return None
    if is_per_node:
        return None if licenses else wish.with_(is_per_node=True)
    return wish.with_(plain=wish.plain | {"licenses": ",".join(licenses)}) if licenses else wish


def delete(record: wire.ReservationName, context: Context) -> Mapped:
    """REQUEST_DELETE_RESERVATION."""
    known = context.cluster.reservations.get(record.name or "")
    if known is None:
        return rights.refusal(rights.OPERATORS, context) or Rejected(Refusal.RESERVATION_INVALID)
    return for_jobs(Unreserve(context.uid, known.name, _is_his(known, context), now_s=context.now_s))


def _is_his(known: Reservation, context: Context) -> bool:
    """Whether whoever asks is among its users, groups and accounts."""
    if not (access.has_user(known, context.uid) and is_in_its_groups(known, context.uid, users.groups_of)):
        return False
    if not known.accounts:
        return bool(known.users or known.groups)
    registry, here = context.cluster.registry, lowered(context.cluster.settings.cluster_name)
    he = registry.user_with(context.uid)
    his = (row for row in registry.associations.values() if he and (row.cluster, row.user) == (here, he.name))
    return any(lets_in(known.accounts, {e.account for e in registry.lineage(row)}) for row in his if not row.deleted)


def refusal_by_groups(names: object, user_id: int, cluster: Cluster) -> Rejected | None:
    """What a user is told who names a reservation of groups that he is not in."""
    named = filter(None, map(cluster.reservations.get, str(names).split(","))) if names else ()
    is_in = all(is_in_its_groups(each, user_id, users.groups_of) for each in named)
    return None if is_in else Rejected(Refusal.RESERVATION_ACCESS)


def info(request: wire.ReservationInfoRequest, context: Context) -> Answer:
    """REQUEST_RESERVATION_INFO; under PrivateData=reservations, those of whoever asks."""
    every, hides = context.cluster.reservations.values(), rights.hides(context, PrivateData.RESERVATIONS)
    seen = (each for each in sorted(every, key=lambda each: each.id) if not hides or _is_his(each, context))
    shown = [_shown(context.cluster, each.at(context.now_s)) for each in seen]
    return MessageType.RESPONSE_RESERVATION_INFO, wire.ReservationInfoResponse(len(shown), context.now_s, shown)


def _shown(cluster: Cluster, known: Reservation) -> wire.ReservationInfo:
    nodes = access.nodes_of(cluster, known)
    shown = wire.ReservationInfo(
        name=known.name,
        start_time=known.start_s,
        end_time=known.end_s,
        flags=flag_bits(known),
        node_cnt=nodes.bit_count(),
        node_list=node_list(cluster, nodes),
        node_inx=node_bits(cluster, nodes),
        core_cnt=sum(bits.bit_count() for bits in access.cores_of(cluster, known).values()),
        core_spec=[CoreSpec(name, describe(bits)) for name, bits in known.cores.items()],
        tres_str=_tres_text(cluster, known),
        resv_watts=NO_VAL,
    )
    for field, name in LISTS.items():
        setattr(shown, name, ",".join(getattr(known, field)) or None)
    for field, name in FIELDS.items():
        setattr(shown, name, getattr(known, field))
    shown.purge_comp_time = known.purge_after_s or PURGE_AFTER_S
    return shown


def _tres_text(cluster: Cluster, known: Reservation) -> str | None:
    """Of its licenses, those that are tracked."""
    named = {"cpu": access.cpus_of(cluster, known)} | access.tres_of(known)
    seen = (name for name in named if not name.startswith("license/") or name in cluster.registry.tres)
    return ",".join(f"{name}={named[name]}" for name in seen if named[name]) or None
