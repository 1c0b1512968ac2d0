"""The /slurm operations for controller status, nodes, partitions, reservations, licenses and shares."""

import re
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.config import ConfigError
from flurm.config.from_slurm import parse_node_line
from flurm.core.records.reservations import PURGE_AFTER_S
from flurm.net import rpc
from flurm.net.persistent import PersistentRpcError
from flurm.net.transport import for_config
from flurm.rest import versions
from flurm.rest.calls import OMITTED, ApiCall, Operation, Result, with_defaults
from flurm.rest.codecs import BOOL, TEXT, TEXTS, TIMESTAMP, U64, UNIX_TIME, read_csv
from flurm.rest.operations.jobs import INFO_QUERY
from flurm.rest.record_codec import Deferred, ListOf, RecordCodec, Row
from flurm.rest.request_context import ApiError
from flurm.rest.responses import round_trip_codec
from flurm.rest.tables.configuration import SLURM_CONF, SLURM_CONF_META
from flurm.rest.tables.enums import NODE_STATE
from flurm.rest.tables.nodes import NODE, NODE_UPDATE, PARTITION, attach_partitions
from flurm.rest.tables.partition_updates import PARTITION_UPDATE
from flurm.rest.tables.reservations import LICENSE, RESERVATION, RESERVATION_UPDATE
from flurm.rest.tables.statistics import SHARES, STATISTICS
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL64, MessageType, NodeState, NodeStateFlag, ReservationFlag, ShowFlag
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.field_constants import RebootFlag, StatsCommand

CONNECT_TIMEOUT_S = 2.0


class PingResult(NamedTuple):
    """The result of pinging a daemon.

    `position` is the daemon's index in the configured list. `error` is 0 if it responded.
    """

    hostname: str
    position: int
    error: int
    latency_us: int


def measure_ping(name: str, position: int, probe: Callable[[], object]) -> PingResult:
    """Run `probe` against a daemon and return its error number and latency."""
    start_s, error = time.monotonic(), 0
    try:
        probe()
    except PersistentRpcError as rejection:
        error = rejection.code
    except rpc.UnreachableError, ProtocolError:
        error = Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR
    return PingResult(name, position, error, int((time.monotonic() - start_s) * 1e6))


def _ping(call: ApiCall) -> Result:
    """Ping each configured controller."""

    def make_probe(address: tuple[str, int]) -> Callable[[], object]:
        """Return a function that sends a ping to the controller at `address`."""
        release, timeout_s = versions.slurm_release(call.context.version), max(call.config.message_timeout, 1)
        return lambda: rpc.call(
            address,
            MessageType.REQUEST_PING,
            None,
            version=release,
            signer=call.signer,
            timeout_s=timeout_s,
            connect_s=CONNECT_TIMEOUT_S,
            check=call.check_server,
            transport=for_config(call.config),
        )

    controllers = enumerate(call.config.all_controllers)
    return {
        "pings": [
            measure_ping(entry.name or entry.host, index, make_probe((entry.host, entry.port)))
            for index, entry in controllers
        ]
    }


def _get_statistics(call: ApiCall) -> Result:
    """Fetch the controller's statistics, as sdiag shows them, for a REST response."""
    return {"statistics": call.rpc(MessageType.REQUEST_STATS_INFO, wire.StatsRequest(StatsCommand.GET))}


def _get_config(call: ApiCall) -> Result:
    """Fetch the controller's configuration, or omit it with a warning if unchanged since `update_time`."""
    try:
        return {"conf": call.rpc(MessageType.REQUEST_BUILD_INFO, wire.LastUpdate(call.query.update_time))}
    except PersistentRpcError as error:
        if error.code != Errno.SLURM_NO_CHANGE_IN_DATA:
            raise
    call.context.warn("the configuration has not changed since update_time", "update_time")
    return {"conf": OMITTED}


def _reconfigure(call: ApiCall) -> None:
    """Ask the controller to reload its configuration, as `scontrol reconfigure` does."""
    call.rpc(MessageType.REQUEST_RECONFIGURE)


def _select_by_path(
    call: ApiCall, noun: str, error_number: int, records: list[Any], name_of: Callable[[Any], Any]
) -> list[Any]:
    """Return the record named in a REST request's URL path, or all `records` if none is named.

    If it does not exist, raise ApiError with `error_number` and a message that calls it a `noun`.
    """
    selected = [record for record in records if call.name in ("", name_of(record))]
    if call.name and not selected:
        raise ApiError(f"there is no {noun} {call.name[:64]!r}", error_number)
    return selected


def _get_nodes(call: ApiCall) -> Result:
    """Fetch the node named in the URL path, or all nodes, together with their partitions."""
    if call.name:
        response = call.rpc(
            MessageType.REQUEST_NODE_INFO_SINGLE, wire.NodeInfoSingleRequest(call.name, call.query.flags)
        )
    else:
        response = call.rpc(
            MessageType.REQUEST_NODE_INFO, wire.NodeInfoRequest(call.query.update_time, call.query.flags)
        )
    partitions = call.rpc(MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(0, call.query.flags))
    nodes = attach_partitions(response.node_array, partitions.partition_array)
    selected = _select_by_path(call, "node", Errno.ESLURM_INVALID_NODE_NAME, nodes, lambda record: record.node.name)
    return {"nodes": selected, "last_update": response.last_update}


def _update_nodes(call: ApiCall) -> None:
    """Apply the request body's update to the node in the URL path, or else to those in its `name`."""
    if call.name and call.body.node_names and call.body.node_names != call.name:
        call.context.warn("'name' has no effect: the URL path selects the node", "name")
    call.body.node_names = call.name or call.body.node_names
    if not call.body.node_names:
        raise ApiError("specify the nodes to update in the 'name' field", source="name")
    call.rpc(MessageType.REQUEST_UPDATE_NODE, call.body)


def _reboot_nodes(call: ApiCall) -> None:
    """Request a reboot. Soperator relies on this endpoint, which SchedMD's slurmrestd does not have."""
    body = call.body
    if not body.nodes:
        raise ApiError("specify the nodes to reboot in the 'nodes' field", source="nodes")
    if body.next_state not in (NodeState.UNKNOWN, NodeState.DOWN, NodeStateFlag.RESUME):
        raise ApiError("the next state must be DOWN or RESUME", source="next_state")
    request = wire.RebootRequest(
        node_list=body.nodes,
        flags=(RebootFlag.ASAP if body.asap else 0) | (RebootFlag.FORCE if body.force else 0),
        next_state=body.next_state or NO_VAL,
        reason=body.reason,
        power_action_name=body.power_action,
    )
    call.rpc(MessageType.REQUEST_REBOOT_NODES, request)


def _create_nodes(call: ApiCall) -> None:
    """Create nodes from the NodeName line in the request body."""
    line = call.body.extra = (call.body.extra or "").strip()
    try:
        call.rpc(MessageType.REQUEST_CREATE_NODE, call.body)
    except PersistentRpcError as error:
        # The controller returns only a generic error for an invalid line, so parse it here for the details.
        if error.code == Errno.SLURM_ERROR:
            _check_node_line(line, call)
        raise


def _check_node_line(line: str, call: ApiCall) -> None:
    """Raise ApiError with the parser's message if a NodeName line is invalid."""
    try:
        parse_node_line(line, call.config.slurmd_port, call.config.node_defaults)
    except (ConfigError, ValueError) as error:
        detail = str(error).partition(": ")[2] if isinstance(error, ConfigError) else str(error)  # Drop the file name.
        raise ApiError(f"node_conf: {detail[:400]}", source="node_conf") from None


def _delete_node(call: ApiCall) -> None:
    """Ask the controller to delete the node named in the URL path."""
    call.rpc(MessageType.REQUEST_DELETE_NODE, wire.NodeUpdate(node_names=call.name))


def _get_partitions(call: ApiCall) -> Result:
    """Fetch the partition named in the URL path, or all partitions."""
    response = call.rpc(
        MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(call.query.update_time, call.query.flags)
    )
    selected = _select_by_path(
        call, "partition", Errno.ESLURM_INVALID_PARTITION_NAME, response.partition_array, lambda p: p.name
    )
    return {"partitions": selected, "last_update": response.last_update}


def _upsert_partitions(call: ApiCall) -> None:
    """Create or update the partitions in order, stopping at the first that is rejected."""
    if not all(re.fullmatch(r"[^\s,]+", update.name or "") for update in call.body.partitions):
        raise ApiError(
            "each partition needs a name without commas or whitespace",
            Errno.ESLURM_INVALID_PARTITION_NAME,
            "partitions",
        )
    response = call.rpc(MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(0, ShowFlag.ALL))
    existing = {record.name for record in response.partition_array}
    for update in call.body.partitions:
        is_new = update.name not in existing
        try:
            call.rpc(MessageType.REQUEST_CREATE_PARTITION if is_new else MessageType.REQUEST_UPDATE_PARTITION, update)
        except PersistentRpcError as error:
            raise ApiError(
                f"partition {update.name[:64]!r} and the partitions after it were not changed: {error}", error.code
            ) from None
        existing.add(update.name)


def _delete_partition(call: ApiCall) -> None:
    """Ask the controller to delete the partition named in the URL path."""
    call.rpc(MessageType.REQUEST_DELETE_PARTITION, wire.PartitionDelete(call.name))


def _get_reservations(call: ApiCall) -> Result:
    """Fetch the reservation named in the URL path, or all reservations."""
    response = call.rpc(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest(call.query.update_time))
    selected = _select_by_path(
        call, "reservation", Errno.ESLURM_RESERVATION_INVALID, response.reservation_array, lambda r: r.name
    )
    return {"reservations": selected, "last_update": response.last_update}


def _post_reservation(call: ApiCall) -> Result:
    """Create or update the reservation in the request body."""
    existing = call.rpc(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()).reservation_array
    return _upsert_reservations(
        call, [RESERVATION_UPDATE.read(_keep_changed_fields(call.body, existing, call), call.context)], existing
    )


def _post_reservations(call: ApiCall) -> Result:
    """Create or update each reservation in the request body."""
    existing = call.rpc(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()).reservation_array
    if isinstance(data := call.body.get("reservations"), list):
        call.body["reservations"] = [_keep_changed_fields(record, existing, call) for record in data]
    return _upsert_reservations(call, _RESERVATIONS_BODY.read(call.body, call.context).reservations, existing)


def _keep_changed_fields(data: Any, existing: list[Any], call: ApiCall) -> Any:
    """Reduce a reservation that was copied from a GET response to its name and modified fields.

    Such a copy is recognized by `tres` being a string. If the start or end time changed, both are kept.
    """
    is_from_get = isinstance(data, dict) and isinstance(data.get("tres"), str)
    if not is_from_get or not (matches := [record for record in existing if record.name == data.get("name")]):
        return data
    current = RESERVATION.write(matches[0], call.context)
    keys = {"name", *(key for key in data if data[key] != current.get(key))}
    keys |= _TIME_KEYS if keys & _TIME_KEYS else set()
    return {key: value for key, value in data.items() if key in keys}


def _upsert_reservations(call: ApiCall, updates: list[wire.ReservationUpdate], existing: list[Any]) -> Result:
    """Create or update the reservations in order, stopping at the first that is rejected."""
    for update in updates:
        matches = [record for record in existing if record.name == update.name]
        is_purged = any(
            record.flags != NO_VAL64 and record.flags & ReservationFlag.PURGE_COMP for record in (update, *matches)
        )
        if update.purge_comp_time not in (0, PURGE_AFTER_S, NO_VAL) and not is_purged:
            call.context.warn(
                "'purge_completed.time' has no effect without the flag PURGE_COMP", "purge_completed/time"
            )
        if matches:
            call.rpc(MessageType.REQUEST_UPDATE_RESERVATION, update)
        else:
            update.name = call.rpc(MessageType.REQUEST_CREATE_RESERVATION, update).name
    return {"reservations": updates}


def _delete_reservation(call: ApiCall) -> None:
    """Ask the controller to delete the reservation named in the URL path."""
    call.rpc(MessageType.REQUEST_DELETE_RESERVATION, wire.ReservationName(call.name))


def _get_licenses(call: ApiCall) -> Result:
    """Fetch all licenses from the controller for a REST response."""
    response = call.rpc(MessageType.REQUEST_LICENSE_INFO, wire.LicenseInfoRequest(0, ShowFlag.ALL))
    return {"licenses": response.lic, "last_update": response.last_update}


def _get_shares(call: ApiCall) -> Result:
    """Fetch the fair-share data, as sshare shows it, of the accounts and users in the REST query."""
    return {"shares": call.rpc(MessageType.REQUEST_SHARE_INFO, call.query)}


PING_ROWS = (
    Row("hostname", TEXT),
    Row("latency", U64, "latency_us"),
    Row("responding", BOOL, lambda ping: not ping.error, since=42),
    Row("primary", BOOL, lambda ping: not ping.position, since=42),
    Row("status", TEXT, lambda ping: errno_text(ping.error), since=45),
)
_PING = RecordCodec(
    "controller_ping",
    *PING_ROWS,
    Row("pinged", TEXT, lambda ping: "DOWN" if ping.error else "UP", until=44),
    Row("mode", TEXT, lambda ping: f"backup{ping.position}" if ping.position else "primary", until=44),
)
_LAST_UPDATE = Row("last_update", TIMESTAMP)
_NODES = Row("nodes", ListOf(NODE)), _LAST_UPDATE
_PARTITIONS = Row("partitions", ListOf(PARTITION)), _LAST_UPDATE
_RESERVATIONS = Row("reservations", ListOf(RESERVATION)), _LAST_UPDATE
_RESERVATION_UPDATES = Row("reservations", ListOf(RESERVATION_UPDATE))
_RESERVATIONS_BODY = round_trip_codec("reservation_mod_req", [_RESERVATION_UPDATES], _LAST_UPDATE)
_TIME_KEYS = {"start_time", "end_time"}
_TIME_QUERY = RecordCodec("changed_at", Row("update_time", UNIX_TIME), factory=with_defaults(update_time=0))
_NAMES = TEXTS._replace(read=read_csv)
_SHARES_QUERY = RecordCodec(
    "whose", Row("accounts", _NAMES, "acct_list"), Row("users", _NAMES, "user_list"), factory=wire.SharesRequest
)
_CONFIGURATION = Row("slurm_conf", SLURM_CONF, "conf"), Row("slurm_conf_meta", SLURM_CONF_META, "conf")
_PARTITIONS_BODY = round_trip_codec("partitions_mod_req", [Row("partitions", ListOf(PARTITION_UPDATE))], _LAST_UPDATE)
_NEW_NODE_BODY = RecordCodec("create_node_req", Row("node_conf", TEXT, "extra"), factory=wire.NodeUpdate)
_REBOOT_BODY = RecordCodec(
    "reboot_nodes_req",
    *(Row(key, TEXT) for key in ("nodes", "reason", "power_action")),
    Row("asap", BOOL),
    Row("force", BOOL),
    Row("next_state", NODE_STATE),
    factory=with_defaults(nodes=None, reason=None, power_action=None, asap=False, force=False, next_state=0),
)

OPERATIONS = (
    Operation("GET ping/", "get_ping", "Ping the controllers", _ping, (Row("pings", ListOf(_PING)),)),
    Operation("GET diag/", "get_diag", "Get scheduler and RPC statistics", _get_statistics,
        (Row("statistics", STATISTICS),)),
    Operation("GET conf", "get_conf", "Get the cluster configuration", _get_config, _CONFIGURATION, _TIME_QUERY,
        since=45),
    Operation("GET reconfigure/", "get_reconfigure", "Reload the configuration", _reconfigure),
    Operation("GET nodes/", "get_nodes", "List the nodes visible to the user", _get_nodes, _NODES, INFO_QUERY),
    Operation("GET node/{node_name}", "get_node", "Get a node", _get_nodes, _NODES, INFO_QUERY),
    Operation("POST nodes/reboot", "post_nodes_reboot", "Reboot nodes", _reboot_nodes, body=_REBOOT_BODY, since=44),
    Operation("POST nodes/", "post_nodes", "Update, drain or resume nodes", _update_nodes, body=NODE_UPDATE),
    Operation("POST node/{node_name}", "post_node", "Update, drain or resume a node", _update_nodes, body=NODE_UPDATE),
    Operation("POST new/node/", "post_new_node", "Create nodes from a slurm.conf line", _create_nodes,
        body=_NEW_NODE_BODY, since=44),
    Operation("DELETE node/{node_name}", "delete_node", "Delete a node that has no jobs", _delete_node),
    Operation("GET partitions/", "get_partitions", "List the partitions visible to the user", _get_partitions,
        _PARTITIONS, INFO_QUERY),
    Operation("GET partition/{partition_name}", "get_partition", "Get a partition", _get_partitions, _PARTITIONS,
        INFO_QUERY),
    Operation("POST partitions/", "post_partitions", "Create or update partitions", _upsert_partitions,
        body=_PARTITIONS_BODY, since=45),
    Operation("DELETE partition/{partition_name}", "delete_partition", "Delete a partition", _delete_partition,
        since=45),
    Operation("GET reservations/", "get_reservations", "List the reservations visible to the user", _get_reservations,
        _RESERVATIONS, _TIME_QUERY),
    Operation("GET reservation/{reservation_name}", "get_reservation", "Get a reservation", _get_reservations,
        _RESERVATIONS, _TIME_QUERY),
    Operation("POST reservation", "post_reservation", "Create or update a reservation", _post_reservation,
        (_RESERVATION_UPDATES,), body=Deferred(RESERVATION_UPDATE), since=43),
    Operation("POST reservations/", "post_reservations", "Create or update reservations", _post_reservations,
        (_RESERVATION_UPDATES,), body=Deferred(_RESERVATIONS_BODY), since=43),
    Operation("DELETE reservation/{reservation_name}", "delete_reservation", "Delete a reservation",
        _delete_reservation, since=42),
    Operation("GET licenses/", "get_licenses", "List licenses and their usage", _get_licenses,
        (Row("licenses", ListOf(LICENSE)), _LAST_UPDATE)),
    Operation("GET shares", "get_shares", "Get fair-share values and usage", _get_shares, (Row("shares", SHARES),),
        _SHARES_QUERY),
)  # fmt: skip
