"""The controller itself, its nodes, partitions, reservations, licenses and shares."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.config import ConfigError
from flurm.config.from_slurm import node_line
from flurm.core.records.reservations import PURGE_AFTER_S
from flurm.net import rpc
from flurm.net.persistent import TurnedDown
from flurm.rest import versions
from flurm.rest.answers import sent_back
from flurm.rest.calls import LEFT_OUT, Call, Operation, Result, with_defaults
from flurm.rest.kinds import BOOL, MOMENT, SECONDS, TEXT, TEXTS, U64, texts_of
from flurm.rest.operations.jobs import SINCE
from flurm.rest.scene import Failure
from flurm.rest.shapes import Many, Row, Shape, Unread
from flurm.rest.tables.configuration import ABOUT_CONTROLLER, CONTROLLER
from flurm.rest.tables.nodes import NODE, NODE_UPDATE, PARTITION, members
from flurm.rest.tables.partition_changes import PARTITION_CHANGE
from flurm.rest.tables.reservations import LICENSE, RESERVATION, RESERVATION_UPDATE
from flurm.rest.tables.statistics import SHARES, STATISTICS
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL64, MessageType, ReservationFlag, ShowFlag
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.field_constants import StatsCommand

__all__ = ["OPERATIONS", "PING_ROWS", "Ping", "pinged"]

CONNECT_S = 2.0


class Ping(NamedTuple):
    """`place` is the daemon's among those that the configuration names; `error` 0 where it has answered."""

    hostname: str
    place: int
    error: int
    latency_us: int


def pinged(name: str, place: int, ask: Callable[[], object]) -> Ping:
    """Whether and how soon a daemon answers."""
    began_s, error = time.monotonic(), 0
    try:
        ask()
    except TurnedDown as refusal:
        error = refusal.number
    except (rpc.Unreachable, ProtocolError):
        error = Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR
    return Ping(name, place, error, int((time.monotonic() - began_s) * 1e6))


def _ping(call: Call) -> Result:
    def ask(address: tuple[str, int]) -> Callable[[], object]:
        release, timeout_s = versions.release_of(call.scene.version), max(call.config.message_timeout, 1)
        return lambda: rpc.call(
            address,
            MessageType.REQUEST_PING,
            None,
            version=release,
            signer=call.signer,
            timeout_s=timeout_s,
            connect_s=CONNECT_S,
            check=call.check_server,
        )

    known = enumerate(call.config.all_controllers)
    return {"pings": [pinged(each.name or each.host, place, ask((each.host, each.port))) for place, each in known]}


def _diag(call: Call) -> Result:
    return {"statistics": call.ask(MessageType.REQUEST_STATS_INFO, wire.StatsRequest(StatsCommand.GET))}


def _configuration(call: Call) -> Result:
    try:
        return {"conf": call.ask(MessageType.REQUEST_BUILD_INFO, wire.LastUpdate(call.query.update_time))}
    except TurnedDown as refusal:
        if refusal.number != Errno.SLURM_NO_CHANGE_IN_DATA:
            raise
    call.scene.warn("the configuration has not changed since update_time", "update_time")
    return {"conf": LEFT_OUT}


def _reconfigure(call: Call) -> None:
    call.ask(MessageType.REQUEST_RECONFIGURE)


def _chosen(call: Call, what: str, number: int, records: list[Any], name_of: Callable[[Any], Any]) -> list[Any]:
    """All, or the one that the path names."""
    found = [each for each in records if call.name in ("", name_of(each))]
    if call.name and not found:
        raise Failure(f"there is no {what} {call.name[:64]!r}", number)
    return found


def _nodes(call: Call) -> Result:
    if call.name:
        answer = call.ask(MessageType.REQUEST_NODE_INFO_SINGLE, wire.NodeInfoSingleRequest(call.name, call.query.flags))
    else:
        answer = call.ask(MessageType.REQUEST_NODE_INFO, wire.NodeInfoRequest(call.query.update_time, call.query.flags))
    parts = call.ask(MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(0, call.query.flags))
    nodes = members(answer.node_array, parts.partition_array)
    found = _chosen(call, "node", Errno.ESLURM_INVALID_NODE_NAME, nodes, lambda each: each.node.name)
    return {"nodes": found, "last_update": answer.last_update}


def _update_nodes(call: Call) -> None:
    if call.name and call.body.node_names and call.body.node_names != call.name:
        call.scene.warn("'name' has no effect: the URL path selects the node", "name")
    call.body.node_names = call.name or call.body.node_names
    if not call.body.node_names:
        raise Failure("specify the nodes to update in the 'name' field", source="name")
    call.ask(MessageType.REQUEST_UPDATE_NODE, call.body)


def _create_nodes(call: Call) -> None:
    """Of a line that it cannot read the controller says no more than that, and with the number of a failure."""
    line = call.body.extra = (call.body.extra or "").strip()
    try:
        call.ask(MessageType.REQUEST_CREATE_NODE, call.body)
    except TurnedDown as refusal:
        if refusal.number == Errno.SLURM_ERROR:
            _check_node_line(line, call)
        raise


def _check_node_line(line: str, call: Call) -> None:
    try:
        node_line(line, call.config.slurmd_port, call.config.node_defaults)
    except (ConfigError, ValueError) as error:
        why = str(error).partition(": ")[2] if isinstance(error, ConfigError) else str(error)  # without a file's name
        raise Failure(f"node_conf: {why[:400]}", source="node_conf") from None


def _delete_node(call: Call) -> None:
    call.ask(MessageType.REQUEST_DELETE_NODE, wire.NodeUpdate(node_names=call.name))


def _partitions(call: Call) -> Result:
    answer = call.ask(
        MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(call.query.update_time, call.query.flags)
    )
    found = _chosen(call, "partition", Errno.ESLURM_INVALID_PARTITION_NAME, answer.partition_array, lambda p: p.name)
    return {"partitions": found, "last_update": answer.last_update}


def _put_partitions(call: Call) -> None:
    """Those that exist are changed. They are made one after the other, up to the first that is refused."""
    if not all(re.fullmatch(r"[^\s,]+", wish.name or "") for wish in call.body.partitions):
        raise Failure(
            "each partition needs a name without commas or whitespace",
            Errno.ESLURM_INVALID_PARTITION_NAME,
            "partitions",
        )
    answer = call.ask(MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(0, ShowFlag.ALL))
    there = {each.name for each in answer.partition_array}
    for wish in call.body.partitions:
        is_new = wish.name not in there
        try:
            call.ask(MessageType.REQUEST_CREATE_PARTITION if is_new else MessageType.REQUEST_UPDATE_PARTITION, wish)
        except TurnedDown as refusal:
            raise Failure(
                f"partition {wish.name[:64]!r} and the partitions after it were not changed: {refusal}", refusal.number
            ) from None
        there.add(wish.name)


def _delete_partition(call: Call) -> None:
    call.ask(MessageType.REQUEST_DELETE_PARTITION, wire.PartitionDelete(call.name))


def _reservations(call: Call) -> Result:
    answer = call.ask(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest(call.query.update_time))
    found = _chosen(call, "reservation", Errno.ESLURM_RESERVATION_INVALID, answer.reservation_array, lambda r: r.name)
    return {"reservations": found, "last_update": answer.last_update}


def _reserve_one(call: Call) -> Result:
    there = call.ask(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()).reservation_array
    return _reserve(call, [RESERVATION_UPDATE.read(_edited(call.body, there, call), call.scene)], there)


def _reserve_many(call: Call) -> Result:
    there = call.ask(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()).reservation_array
    if isinstance(given := call.body.get("reservations"), list):
        call.body["reservations"] = [_edited(each, there, call) for each in given]
    return _reserve(call, _RESERVED.read(call.body, call.scene).reservations, there)


def _edited(given: Any, there: list[Any], call: Call) -> Any:
    """Of a reservation as a GET has it, with `tres` as a text, only what differs counts; its times go together."""
    is_listed = isinstance(given, dict) and isinstance(given.get("tres"), str)
    if not is_listed or not (same := [each for each in there if each.name == given.get("name")]):
        return given
    was = RESERVATION.write(same[0], call.scene)
    keys = {"name", *(key for key in given if given[key] != was.get(key))}
    keys |= _TIMES if keys & _TIMES else set()
    return {key: value for key, value in given.items() if key in keys}


def _reserve(call: Call, wishes: list[wire.ReservationUpdate], there: list[Any]) -> Result:
    """Those that exist are changed. They are made one after the other, up to the first that is refused."""
    for wish in wishes:
        same = [each for each in there if each.name == wish.name]
        is_purged = any(each.flags != NO_VAL64 and each.flags & ReservationFlag.PURGE_COMP for each in (wish, *same))
        if wish.purge_comp_time not in (0, PURGE_AFTER_S, NO_VAL) and not is_purged:
            call.scene.warn("'purge_completed.time' has no effect without the flag PURGE_COMP", "purge_completed/time")
        if same:
            call.ask(MessageType.REQUEST_UPDATE_RESERVATION, wish)
        else:
            wish.name = call.ask(MessageType.REQUEST_CREATE_RESERVATION, wish).name
    return {"reservations": wishes}


def _delete_reservation(call: Call) -> None:
    call.ask(MessageType.REQUEST_DELETE_RESERVATION, wire.ReservationName(call.name))


def _licenses(call: Call) -> Result:
    answer = call.ask(MessageType.REQUEST_LICENSE_INFO, wire.LicenseInfoRequest(0, ShowFlag.ALL))
    return {"licenses": answer.lic, "last_update": answer.last_update}


def _shares(call: Call) -> Result:
    return {"shares": call.ask(MessageType.REQUEST_SHARE_INFO, call.query)}


PING_ROWS = (
    Row("hostname", TEXT),
    Row("latency", U64, "latency_us"),
    Row("responding", BOOL, lambda ping: not ping.error, since=42),
    Row("primary", BOOL, lambda ping: not ping.place, since=42),
    Row("status", TEXT, lambda ping: errno_text(ping.error), since=45),
)
_PING = Shape(
    "controller_ping",
    *PING_ROWS,
    Row("pinged", TEXT, lambda ping: "DOWN" if ping.error else "UP", until=44),
    Row("mode", TEXT, lambda ping: f"backup{ping.place}" if ping.place else "primary", until=44),
)
_WHEN = Row("last_update", MOMENT)
_NODES = Row("nodes", Many(NODE)), _WHEN
_PARTITIONS = Row("partitions", Many(PARTITION)), _WHEN
_RESERVATIONS = Row("reservations", Many(RESERVATION)), _WHEN
_WISHES = Row("reservations", Many(RESERVATION_UPDATE))
_RESERVED = sent_back("reservation_mod_req", [_WISHES], _WHEN)
_TIMES = {"start_time", "end_time"}
_TIME = Shape("changed_at", Row("update_time", SECONDS), make=with_defaults(update_time=0))
_NAMES = TEXTS._replace(read=texts_of)
_WHOSE = Shape(
    "whose", Row("accounts", _NAMES, "acct_list"), Row("users", _NAMES, "user_list"), make=wire.SharesRequest
)
_CONFIGURATION = Row("slurm_conf", CONTROLLER, "conf"), Row("slurm_conf_meta", ABOUT_CONTROLLER, "conf")
_CHANGES = sent_back("partitions_mod_req", [Row("partitions", Many(PARTITION_CHANGE))], _WHEN)
_LINE = Shape("create_node_req", Row("node_conf", TEXT, "extra"), make=wire.NodeUpdate)

OPERATIONS = (
    Operation("GET ping/", "get_ping", "Ping the controllers", _ping, (Row("pings", Many(_PING)),)),
    Operation("GET diag/", "get_diag", "Get scheduler and RPC statistics", _diag, (Row("statistics", STATISTICS),)),
    Operation("GET conf", "get_conf", "Get the cluster configuration", _configuration, _CONFIGURATION, _TIME, since=45),
    Operation("GET reconfigure/", "get_reconfigure", "Reload the configuration", _reconfigure),
    Operation("GET nodes/", "get_nodes", "List the nodes visible to the user", _nodes, _NODES, SINCE),
    Operation("GET node/{node_name}", "get_node", "Get a node", _nodes, _NODES, SINCE),
    Operation("POST nodes/", "post_nodes", "Update, drain or resume nodes", _update_nodes, body=NODE_UPDATE),
    Operation("POST node/{node_name}", "post_node", "Update, drain or resume a node", _update_nodes, body=NODE_UPDATE),
    Operation("POST new/node/", "post_new_node", "Create nodes from a slurm.conf line", _create_nodes,
        body=_LINE, since=44),
    Operation("DELETE node/{node_name}", "delete_node", "Delete a node that has no jobs", _delete_node),
    Operation("GET partitions/", "get_partitions", "List the partitions visible to the user", _partitions,
        _PARTITIONS, SINCE),
    Operation("GET partition/{partition_name}", "get_partition", "Get a partition", _partitions, _PARTITIONS, SINCE),
    Operation("POST partitions/", "post_partitions", "Create or update partitions", _put_partitions,
        body=_CHANGES, since=45),
    Operation("DELETE partition/{partition_name}", "delete_partition", "Delete a partition", _delete_partition,
        since=45),
    Operation("GET reservations/", "get_reservations", "List the reservations visible to the user", _reservations,
        _RESERVATIONS, _TIME),
    Operation("GET reservation/{reservation_name}", "get_reservation", "Get a reservation", _reservations,
        _RESERVATIONS, _TIME),
    Operation("POST reservation", "post_reservation", "Create or update a reservation", _reserve_one,
        (_WISHES,), body=Unread(RESERVATION_UPDATE), since=43),
    Operation("POST reservations/", "post_reservations", "Create or update reservations", _reserve_many,
        (_WISHES,), body=Unread(_RESERVED), since=43),
    Operation("DELETE reservation/{reservation_name}", "delete_reservation", "Delete a reservation",
        _delete_reservation, since=42),
    Operation("GET licenses/", "get_licenses", "List licenses and their usage", _licenses,
        (Row("licenses", Many(LICENSE)), _WHEN)),
    Operation("GET shares", "get_shares", "Get fair-share values and usage", _shares, (Row("shares", SHARES),), _WHOSE),
)  # fmt: skip
