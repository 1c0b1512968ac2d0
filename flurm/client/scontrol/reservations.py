"""Parsing and display of reservations for `scontrol create`, `update`, `show` and `sinfo -T`."""

import re
import time
from collections.abc import Callable, Iterator, Sequence

from flurm.client.abbreviations import lookup_keyword
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import format_time, or_null
from flurm.client.scontrol.pairs import Pair, Setter, text_setter
from flurm.client.scontrol.show_job import join_lines
from flurm.slurm.times import format_full_duration, parse_minutes, parse_timestamp
from protocol.constants import NO_VAL, NO_VAL64, MessageType
from protocol.constants import ReservationFlag as F
from protocol.messages.reservations import (
    ReservationInfo,
    ReservationInfoRequest,
    ReservationInfoResponse,
    ReservationUpdate,
)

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
"""The (set, clear) bits of each flag, in display order."""
_UNREPEATABLE_KEYS = {"Accounts", "Features", "Groups", "Licenses", "Nodes", "QOS", "Users"}
"""A request could hold only the last value of `Users+=ann Users-=ben`."""
_NO_RESERVATIONS_MESSAGE = "No reservations in the system"


def parse_reservation(pairs: Sequence[Pair]) -> ReservationUpdate:
    """Build a reservation create or update request from its arguments. Raises CommandError."""
    record, seen = ReservationUpdate(duration=NO_VAL, flags=0), set[str]()
    for pair in pairs:
        entry = lookup_keyword(pair.name, _SIGNED_KEYS if pair.sign else _KEYS | _SIGNED_KEYS)
        if entry is None:
            raise CommandError(f"scontrol: error: Unknown parameter {pair}.  No reservation changed.")
        if entry[0] in seen & _UNREPEATABLE_KEYS:
            raise CommandError(f"scontrol: error: {entry[0]} is given twice.  No reservation changed.")
        seen.add(entry[0])
        try:
            entry[1](record, pair, entry[0])
        except ValueError:
            raise CommandError(f"scontrol: error: Invalid {entry[0]} value: {pair.value}") from None
    if seen >= {"StartTime", "EndTime", "Duration"} and record.start_time + 60 * record.duration != record.end_time:
        raise CommandError("scontrol: error: Duration does not match StartTime and EndTime; specify only two of them")
    record.flags = record.flags or NO_VAL64
    return record


def _make_setter(field: str, parse: Callable[[Pair], object]) -> Setter:
    """Return a function that stores `parse(pair)` in `field` of a reservation request."""
    return lambda record, pair, key: setattr(record, field, parse(pair))


def _prefix_items_with_sign(pair: Pair) -> str:
    """Put the sign of `+=` or `-=` before each list item, so that `Users+=a,b` gives `+a,+b`."""
    return ",".join(pair.sign + item for item in pair.value.split(","))


def _parse_duration_s(value: str) -> int:
    """Parse a Slurm duration into seconds, in whole minutes and capped just below NO_VAL."""
    return min(60 * parse_minutes(value), NO_VAL - 1)


def _parse_counts(value: str) -> list[int]:
    """Parse comma-separated positive counts, where the suffix `k` means 1024. Raises ValueError."""
    counts = [int(item.lower().removesuffix("k")) << 10 * (item[-1] in "kK") for item in value.split(",")]
    if not all(0 < item < NO_VAL for item in counts):
        raise ValueError(value)
    return counts


def _set_tres(record: ReservationUpdate, pair: Pair, key: str) -> None:
    """Split a reservation's `TRES=` list into its core, node, license and GRES fields.

    Raises ValueError for any other TRES.
    """
    for name, _, count in (token.partition("=") for token in pair.value.split(",")):
        if name.lower() in ("cpu", "node"):
            setattr(record, "core_cnts" if name.lower() == "cpu" else "node_cnts", _parse_counts(count))
        elif name.lower().startswith("license/"):
            record.licenses = f"{record.licenses or ''},{name.partition('/')[2]}:{count}".lstrip(",")
        elif name.lower().startswith("gres/"):
            record.tres_str = f"{record.tres_str or ''},{name}={_parse_counts(count)[0]}".lstrip(",")
        else:
            raise ValueError(name)


def _set_tres_per_node(record: ReservationUpdate, pair: Pair, key: str) -> None:
    """Set TRESPerNode, accepting both `gres/gpu:2` and `gres/gpu=2`."""
    record.tres_str = re.sub(r":(?=[0-9]+(,|$))", "=", pair.value)
    record.flags |= F.TRES_PER_NODE
    if not record.tres_str:
        raise ValueError(key)


def _set_duration(record: ReservationUpdate, pair: Pair, key: str) -> None:
    """Set a reservation's duration in minutes, flagged as a relative change for `+=` or `-=`."""
    record.duration = parse_minutes(pair.value)
    record.flags |= {"+": F.DUR_PLUS, "-": F.DUR_MINUS}.get(pair.sign, 0)


def _set_skip(record: ReservationUpdate, pair: Pair, key: str) -> None:
    """Set the flag that skips a recurring reservation's next occurrence. `Skip` takes no value."""
    if pair.value:
        raise ValueError(key)
    record.flags |= F.SKIP


def _set_flags(record: ReservationUpdate, pair: Pair, key: str) -> None:
    """Apply a reservation's `Flags=` list, in which `-` clears a flag. Raises ValueError.

    A duration, as in `PURGE_COMP=10`, sets the purge delay.
    """
    for token in filter(None, _prefix_items_with_sign(pair).split(",")):
        name, _, delay = token.lstrip("+-").partition("=")
        if (entry := lookup_keyword(name, _FLAGS)) is None or not (bit := entry[1][token[0] == "-"]):
            raise ValueError(token)
        record.flags |= bit
        record.purge_comp_time = _parse_duration_s(delay) if delay else record.purge_comp_time


_KEYS: dict[str, Setter] = {
    "R[eservationName]": text_setter("name"),
    "St[artTime]": _make_setter("start_time", lambda pair: parse_timestamp(pair.value, time.time())),
    "E[ndTime]": _make_setter("end_time", lambda pair: parse_timestamp(pair.value, time.time())),
    "NodeC[nt] NodeCount": _make_setter("node_cnts", lambda pair: _parse_counts(pair.value)),
    "CoreC[nt] CoreCount CPUC[nt] CPUCo[unt]": _make_setter("core_cnts", lambda pair: _parse_counts(pair.value)),
    "Fe[atures]": text_setter("features"),
    "L[icenses]": text_setter("licenses"),
    "P[artitionName]": text_setter("partition"),
    "T[RES]": _set_tres,
    "TRESP[erNode]": _set_tres_per_node,
    "M[axStartDelay]": _make_setter("max_start_delay", lambda pair: _parse_duration_s(pair.value)),
    "Sk[ip]": _set_skip,
    "Com[ment]": text_setter("comment"),
    "All[owedPartitions]": text_setter("allowed_parts"),
}
_SIGNED_KEYS: dict[str, Setter] = {
    "Node[s]": _make_setter("node_list", lambda pair: pair.sign + pair.value),
    "U[sers]": _make_setter("users", _prefix_items_with_sign),
    "G[roups]": _make_setter("groups", _prefix_items_with_sign),
    "A[ccounts]": _make_setter("accounts", _prefix_items_with_sign),
    "Q[OS]": _make_setter("qos", _prefix_items_with_sign),
    "D[uration]": _set_duration,
    "Fl[ags]": _set_flags,
}
"""Keys that also accept += and -=."""


def _fetch_reservations(controller: ControllerClient) -> list[ReservationInfo]:
    """Fetch all reservations from the controller. Raises CommandError."""
    try:
        request = MessageType.REQUEST_RESERVATION_INFO, ReservationInfoRequest()
        return controller.fetch(ReservationInfoResponse, *request).reservation_array
    except RpcError as error:
        raise CommandError(f"slurm_load_reservations error: {error}") from error


def show(name: str | None, controller: ControllerClient, log: Callable[[str], None], *, one_line: bool) -> int:
    """Print all reservations or the named one, log if there are none, and return the exit status."""
    matches = [resv for resv in _fetch_reservations(controller) if name in (None, resv.name)]
    for resv in matches:
        print(join_lines([*_reservation_lines(resv)], one_line=one_line), end="")
    if not matches:
        log(f"Reservation {name} not found" if name else _NO_RESERVATIONS_MESSAGE)
    return int(bool(name) and not matches)


def _format_times(resv: ReservationInfo) -> tuple[str, str, str, str]:
    """Return a reservation's (state, start, end, duration) as text."""
    state = "ACTIVE" if resv.start_time <= time.time() <= resv.end_time else "INACTIVE"
    return (
        state,
        format_time(resv.start_time),
        format_time(resv.end_time),
        format_full_duration(resv.end_time - resv.start_time),
    )


def format_reservation_flags(flags: int) -> str:
    """Format reservation flags, such as `MAINT,DAILY`."""
    return ",".join(token.split()[0].partition("[")[0] for token, (bit, _) in _FLAGS.items() if flags & bit)


def _reservation_lines(resv: ReservationInfo) -> Iterator[str]:
    """Yield the lines of one reservation for `scontrol show reservation`."""
    state, start, end, duration = _format_times(resv)
    flags = format_reservation_flags(resv.flags).replace(
        "PURGE_COMP", f"PURGE_COMP={format_full_duration(resv.purge_comp_time)}"
    )
    yield f"ReservationName={resv.name} StartTime={start} EndTime={end} Duration={duration}"
    yield (
        f"Nodes={or_null(resv.node_list)} NodeCnt={resv.node_cnt} CoreCnt={resv.core_cnt} "
        f"Features={or_null(resv.features)} PartitionName={or_null(resv.partition)} Flags={flags}"
    )
    yield from (f"  NodeName={item.core_spec_node_name} CoreIDs={item.core_spec_core_id}" for item in resv.core_spec)
    yield f"TRES={or_null(resv.tres_str)}"
    yield (
        f"Users={or_null(resv.users)} Groups={or_null(resv.groups)} Accounts={or_null(resv.accounts)} "
        f"Licenses={or_null(resv.licenses)} State={state} BurstBuffer={or_null(resv.burst_buffer)} Watts=n/a"
    )
    yield f"MaxStartDelay={format_full_duration(resv.max_start_delay) if resv.max_start_delay else '(null)'}"


def print_reservation_table(controller: ControllerClient, *, header: bool) -> None:
    """Print one line per reservation, for `sinfo -T`."""
    rows = [
        (resv.name or "", *_format_times(resv), or_null(resv.node_list)) for resv in _fetch_reservations(controller)
    ]
    heading = ("RESV_NAME", "STATE", "START_TIME", "END_TIME", "DURATION", "NODELIST")
    width = max(len(row[0]) for row in (heading, *rows))
    if header and rows:
        rows = [heading, *rows]
    for name, state, start, end, duration, nodes in rows:
        print(f"{name:{width}}  {state:>8}  {start:>19}  {end:>19}  {duration:>11}  {nodes}")
    if not rows:
        print(_NO_RESERVATIONS_MESSAGE)
