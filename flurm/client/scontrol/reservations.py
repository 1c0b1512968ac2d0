"""Reservations as people write and read them: scontrol create, update and show, sinfo -T."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Sequence

from flurm.bridge.times import full_span, parse_minutes, parse_moment
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.scontrol.pairs import Pair, Setter, text
from flurm.client.scontrol.show_job import join_lines
from flurm.client.shortened import find
from flurm.client.texts import moment, or_null
from protocol.constants import NO_VAL, NO_VAL64, MessageType
from protocol.constants import ReservationFlag as F
from protocol.messages import ReservationInfo, ReservationInfoRequest, ReservationInfoResponse, ReservationUpdate

__all__ = ["change", "flags_text", "listing", "show"]

_FLAGS = {
    "MAINT[ENANCE]": (F.MAINT, F.NO_MAINT), "FLEX": (F.FLEX, F.NO_FLEX), "OVERLAP": (F.OVERLAP, 0),
    "IGNORE_JOBS": (F.IGN_JOBS, F.NO_IGN_JOB), "HOURLY": (F.HOURLY, F.NO_HOURLY), "DAILY": (F.DAILY, F.NO_DAILY),
    "WEEKDAY": (F.WEEKDAY, F.NO_WEEKDAY), "WEEKEND": (F.WEEKEND, F.NO_WEEKEND), "WEEKLY": (F.WEEKLY, F.NO_WEEKLY),
    "SPEC_NODES": (F.SPEC_NODES, 0), "ALL_NODES": (F.ALL_NODES, 0),
    "ANY_NODES LICENSE_ONLY": (F.ANY_NODES, F.NO_ANY_NODES), "STATIC[_ALLOC]": (F.STATIC, F.NO_STATIC),
    "PART_NODES": (F.PART_NODES, F.NO_PART_NODES), "FIRST_CORES": (F.FIRST_CORES, 0), "TIME_FLOAT": (F.TIME_FLOAT, 0),
    "REPLACE": (F.REPLACE, 0), "REPLACE_DOWN": (F.REPLACE_DOWN, 0), "PURGE_COMP": (F.PURGE_COMP, F.NO_PURGE_COMP),
    "NO_HOLD_JOBS_AFTER_END": (F.NO_HOLD_JOBS, 0), "MAGNETIC": (F.MAGNETIC, F.NO_MAGNETIC),
    "USER_DELETE": (F.USER_DEL, F.NO_USER_DEL), "FORCE_START": (F.FORCE_START, 0),
}  # fmt: skip
"""What sets each and what clears it, in the order in which they are shown."""
_LISTS = {"Accounts", "Features", "Groups", "Licenses", "Nodes", "QOS", "Users"}
"""Of `Users+=ann Users-=ben` a request could hold only the last."""
_NONE = "No reservations in the system"


def change(pairs: Sequence[Pair]) -> ReservationUpdate:
    """What the words of a create or an update say. Raises CommandError."""
    record, said = ReservationUpdate(duration=NO_VAL, flags=0), set[str]()
    for pair in pairs:
        found = find(pair.name, _SIGNED if pair.sign else _KEYS | _SIGNED)
        if found is None:
            raise CommandError(f"scontrol: error: Unknown parameter {pair}.  No reservation changed.")
        if found[0] in said & _LISTS:
            raise CommandError(f"scontrol: error: {found[0]} is given twice.  No reservation changed.")
        said.add(found[0])
        try:
            found[1](record, pair, found[0])
        except ValueError:
            raise CommandError(f"scontrol: error: Invalid {found[0]} value: {pair.value}") from None
    if said >= {"StartTime", "EndTime", "Duration"} and record.start_time + 60 * record.duration != record.end_time:
        raise CommandError("scontrol: error: Duration does not match StartTime and EndTime; specify only two of them")
    record.flags = record.flags or NO_VAL64
    return record


def _read(field: str, read: Callable[[Pair], object]) -> Setter:
    return lambda record, pair, key: setattr(record, field, read(pair))


def _signed(pair: Pair) -> str:
    return ",".join(pair.sign + each for each in pair.value.split(","))


def _seconds(value: str) -> int:
    return min(60 * parse_minutes(value), NO_VAL - 1)


def _counts(value: str) -> list[int]:
    counts = [int(each.lower().removesuffix("k")) << 10 * (each[-1] in "kK") for each in value.split(",")]
    if not all(0 < each < NO_VAL for each in counts):
        raise ValueError(value)
    return counts


def _tres(record: ReservationUpdate, pair: Pair, key: str) -> None:
    for name, _, count in (word.partition("=") for word in pair.value.split(",")):
        if name.lower() in ("cpu", "node"):
            setattr(record, "core_cnts" if name.lower() == "cpu" else "node_cnts", _counts(count))
        elif name.lower().startswith("license/"):
            record.licenses = f"{record.licenses or ''},{name.partition('/')[2]}:{count}".lstrip(",")
        elif name.lower().startswith("gres/"):
            record.tres_str = f"{record.tres_str or ''},{name}={_counts(count)[0]}".lstrip(",")
        else:
            raise ValueError(name)


def _tres_per_node(record: ReservationUpdate, pair: Pair, key: str) -> None:
    """`gres/gpu:2` as well as `gres/gpu=2`."""
    record.tres_str = re.sub(r":(?=[0-9]+(,|$))", "=", pair.value)
    record.flags |= F.TRES_PER_NODE
    if not record.tres_str:
        raise ValueError(key)


def _duration(record: ReservationUpdate, pair: Pair, key: str) -> None:
    record.duration = parse_minutes(pair.value)
    record.flags |= {"+": F.DUR_PLUS, "-": F.DUR_MINUS}.get(pair.sign, 0)


def _skip(record: ReservationUpdate, pair: Pair, key: str) -> None:
    if pair.value:
        raise ValueError(key)
    record.flags |= F.SKIP


def _flags(record: ReservationUpdate, pair: Pair, key: str) -> None:
    for word in filter(None, _signed(pair).split(",")):
        name, _, after = word.lstrip("+-").partition("=")
        if (found := find(name, _FLAGS)) is None or not (bit := found[1][word[0] == "-"]):
            raise ValueError(word)
        record.flags |= bit
        record.purge_comp_time = _seconds(after) if after else record.purge_comp_time


_KEYS: dict[str, Setter] = {
    "R[eservationName]": text("name"),
    "St[artTime]": _read("start_time", lambda pair: parse_moment(pair.value, time.time())),
    "E[ndTime]": _read("end_time", lambda pair: parse_moment(pair.value, time.time())),
    "NodeC[nt] NodeCount": _read("node_cnts", lambda pair: _counts(pair.value)),
    "CoreC[nt] CoreCount CPUC[nt] CPUCo[unt]": _read("core_cnts", lambda pair: _counts(pair.value)),
    "Fe[atures]": text("features"),
    "L[icenses]": text("licenses"),
    "P[artitionName]": text("partition"),
    "T[RES]": _tres,
    "TRESP[erNode]": _tres_per_node,
    "M[axStartDelay]": _read("max_start_delay", lambda pair: _seconds(pair.value)),
    "Sk[ip]": _skip,
    "Com[ment]": text("comment"),
    "All[owedPartitions]": text("allowed_parts"),
}
_SIGNED: dict[str, Setter] = {
    "Node[s]": _read("node_list", lambda pair: pair.sign + pair.value),
    "U[sers]": _read("users", _signed),
    "G[roups]": _read("groups", _signed),
    "A[ccounts]": _read("accounts", _signed),
    "Q[OS]": _read("qos", _signed),
    "D[uration]": _duration,
    "Fl[ags]": _flags,
}
"""These take += and -= as well."""


def _fetched(controller: Controller) -> list[ReservationInfo]:
    try:
        asked = MessageType.REQUEST_RESERVATION_INFO, ReservationInfoRequest()
        return controller.fetch(ReservationInfoResponse, *asked).reservation_array
    except Refused as error:
        raise CommandError(f"slurm_load_reservations error: {error}") from error


def show(which: str | None, controller: Controller, tell: Callable[[str], None], *, one_line: bool) -> int:
    """Print all, or the one named, or `tell` that there is none; the exit status."""
    found = [each for each in _fetched(controller) if which in (None, each.name)]
    for each in found:
        print(join_lines([*_lines(each)], one_line=one_line), end="")
    if not found:
        tell(f"Reservation {which} not found" if which else _NONE)
    return int(bool(which) and not found)


def _times(its: ReservationInfo) -> tuple[str, str, str, str]:
    state = "ACTIVE" if its.start_time <= time.time() <= its.end_time else "INACTIVE"
    return state, moment(its.start_time), moment(its.end_time), full_span(its.end_time - its.start_time)


def flags_text(flags: int) -> str:
    """`MAINT,DAILY`."""
    return ",".join(word.split()[0].partition("[")[0] for word, (bit, _) in _FLAGS.items() if flags & bit)


def _lines(its: ReservationInfo) -> Iterator[str]:
    state, start, end, duration = _times(its)
    flags = flags_text(its.flags).replace("PURGE_COMP", f"PURGE_COMP={full_span(its.purge_comp_time)}")
    yield f"ReservationName={its.name} StartTime={start} EndTime={end} Duration={duration}"
    yield (
        f"Nodes={or_null(its.node_list)} NodeCnt={its.node_cnt} CoreCnt={its.core_cnt} "
        f"Features={or_null(its.features)} PartitionName={or_null(its.partition)} Flags={flags}"
    )
    yield from (f"  NodeName={each.core_spec_node_name} CoreIDs={each.core_spec_core_id}" for each in its.core_spec)
    yield f"TRES={or_null(its.tres_str)}"
    yield (
        f"Users={or_null(its.users)} Groups={or_null(its.groups)} Accounts={or_null(its.accounts)} "
        f"Licenses={or_null(its.licenses)} State={state} BurstBuffer={or_null(its.burst_buffer)} Watts=n/a"
    )
    yield f"MaxStartDelay={full_span(its.max_start_delay) if its.max_start_delay else '(null)'}"


def listing(controller: Controller, *, header: bool) -> None:
    """Print a line for each."""
    rows = [(each.name or "", *_times(each), or_null(each.node_list)) for each in _fetched(controller)]
    heading = ("RESV_NAME", "STATE", "START_TIME", "END_TIME", "DURATION", "NODELIST")
    width = max(len(row[0]) for row in (heading, *rows))
    for name, state, start, end, duration, nodes in [heading] * bool(header and rows) + rows:
        print(f"{name:{width}}  {state:>8}  {start:>19}  {end:>19}  {duration:>11}  {nodes}")
    if not rows:
        print(_NONE)
