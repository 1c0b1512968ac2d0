"""The administration forms for nodes and reservations, which send scontrol's RPCs."""

import time
from functools import partial

from flurm.client.accounting.connection import split_commas
from flurm.client.errors import RpcError
from flurm.client.extensions import ask
from flurm.client.node_resumption import explain_unresumed
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.reservations import format_reservation_flags, parse_reservation
from flurm.client.scontrol.update_node import parse_node_update
from flurm.client.value_formats import slurm_duration
from flurm.client.version_negotiation import adapt_request, min_version_for
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages.admin.forms import AdminForm, Field, Submission, Values, to_tres_list
from flurm.web.pages.request import PageError
from protocol import messages as wire
from protocol.constants import MessageType, ReservationFlag, ShowFlag
from protocol.errno import Errno
from protocol.pauses import Drain
from protocol.schema import Record

_DERIVED_FLAGS = int(ReservationFlag.SPEC_NODES | ReservationFlag.ALL_NODES)
_LIST_FIELDS = {
    "Nodes": "node_list", "Users": "users", "Groups": "groups", "Accounts": "accounts", "Licenses": "licenses",
}  # fmt: skip
_TEXT_FIELDS = {"PartitionName": "partition", "Features": "features", "Comment": "comment"}


def _send(user: HttpUser, msg_type: MessageType, record: Record) -> None:
    """Send a result of scontrol's parsers in the protocol version that scontrol uses. Others may lack its fields."""
    version = min_version_for(record)
    try:
        adapted = adapt_request(version, record)
    except RpcError as error:
        raise ValueError(error.message) from None
    user.ask(msg_type, adapted, version)


def _set_node_state(state: str, user: HttpUser, submission: Submission) -> None:
    values = submission.changes | {"State": state}
    names = Pair("NodeName", ",".join(split_commas(values.pop("Nodes"))))
    _send(user, MessageType.REQUEST_UPDATE_NODE, parse_node_update(names, [Pair(*item) for item in values.items()]))


def _drain_and_move(user: HttpUser, submission: Submission) -> None:
    names = ",".join(split_commas(submission.changes["Nodes"]))
    ask(user.ask, Drain(names, submission.changes["Reason"], moves=True))


def _resume_nodes(user: HttpUser, submission: Submission) -> None:
    """Resume nodes, some of which may be in service already. Raises PageError for those that stay out of it."""
    try:
        _set_node_state("resume", user, submission)
    except PersistentRpcError as error:
        if error.code != Errno.ESLURM_INVALID_NODE_STATE:
            raise
        request = wire.NodeInfoRequest(show_flags=int(ShowFlag.ALL))
        nodes = user.fetch(wire.NodeInfoResponse, MessageType.REQUEST_NODE_INFO, request).node_array
        if problem := explain_unresumed(",".join(split_commas(submission.changes["Nodes"])), nodes):
            raise PageError(409, "Not all nodes were resumed", problem, *filter(None, [error.text])) from None


def _load_reservation(user: HttpUser, target: Values) -> Values:
    """Return the field values of a reservation that the user may see. Raises PageError."""
    response = user.fetch(
        wire.ReservationInfoResponse, MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest()
    )
    info = next((item for item in response.reservation_array if item.name == target["reservation"]), None)
    if info is None:
        raise PageError(404, "Reservation not found")
    return {key: getattr(info, field) or "" for key, field in (_LIST_FIELDS | _TEXT_FIELDS).items()} | {
        "StartTime": _format_timestamp(info.start_time),
        "EndTime": _format_timestamp(info.end_time),
        "Flags": format_reservation_flags(int(info.flags) & ~_DERIVED_FLAGS),
    }


def _format_timestamp(time_s: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(time_s))


def _set_reservation(msg_type: MessageType, user: HttpUser, submission: Submission) -> None:
    """Create or update a reservation from the edited fields."""
    target, changes, before = submission
    values = {key: ",".join(split_commas(text)) if key in _LIST_FIELDS else text for key, text in changes.items()}
    values["ReservationName"] = values.pop("Name", target.get("reservation", ""))
    if "Duration" in values:
        values["Duration"] = slurm_duration(values["Duration"])
    if "Duration" in values and not values.get("EndTime"):
        values.pop("EndTime", None)
    elif "StartTime" in values and before.get("EndTime"):  # Otherwise the end would move along with the start.
        values.setdefault("EndTime", before["EndTime"])
    if "TRES" in values:
        values["TRES"] = to_tres_list(values["TRES"])
    if "Flags" in values:
        values["Flags"] = _flag_edits(before.get("Flags", ""), values["Flags"])
    for key in values.keys() & {"Users", "Groups", "Accounts"}:
        values[key] = _access_list_edits(before.get(key, ""), values[key])
    _send(user, msg_type, parse_reservation([Pair(*item) for item in values.items()]))


def _flag_edits(before: str, after: str) -> str:
    """Return the added flags, and the removed ones with a `-`, because an update keeps flags that it does not name."""
    old, new = dict.fromkeys(split_commas(before)), split_commas(after.upper())
    kept = format_reservation_flags(parse_reservation([Pair("Flags", ",".join(new))]).flags).split(",") if new else []
    return ",".join([*(flag for flag in new if flag not in old), *(f"-{flag}" for flag in old if flag not in kept)])


def _access_list_edits(before: str, after: str) -> str:
    """Return the value that changes an access list. A deny list such as `-ann,-ben` keeps a name until `+name`."""
    old, new = split_commas(before), split_commas(after)
    if not new or not all(name.startswith("-") for name in (*old, *new)):
        return after
    kept = set(new)
    return ",".join([*new, *(f"+{name[1:]}" for name in old if name not in kept)])


def _delete_reservation(user: HttpUser, submission: Submission) -> None:
    user.ask(MessageType.REQUEST_DELETE_RESERVATION, wire.ReservationName(submission.target["reservation"]))


_NODES = Field("Nodes", "node[01-04]", is_required=True)
_RESERVATION_FIELDS = (
    Field("StartTime", "now or 2030-01-31T08:00", is_required=True),
    Field("EndTime", "2030-01-31T18:00"),
    Field("Duration", "4:00:00"),
    Field("Nodes", "node[01-04] or ALL"),
    Field("NodeCnt", "4"),
    Field("Users", "ann,ben"),
    Field("Accounts", "physics"),
    Field("Flags", "MAINT,IGNORE_JOBS"),
    Field("Comment"),
    *(Field(name, is_advanced=True) for name in ("Groups", "PartitionName", "Features", "CoreCnt", "Licenses")),
    Field("TRES", "gpus=2", is_advanced=True),
)
FORMS = {
    "drain-nodes": AdminForm(
        "Drain nodes",
        partial(_set_node_state, "drain"),
        "/nodes",
        fields=(_NODES, Field("Reason", "replacing a disk", is_required=True)),
        hint="Running jobs continue, and no new jobs start on these nodes.",
    ),
    "move-jobs": AdminForm(
        "Drain and move jobs",
        _drain_and_move,
        "/nodes",
        fields=(_NODES, Field("Reason", "replacing a disk", is_required=True)),
        hint="Jobs with --retries or --preemptible save, and continue on other nodes. The rest run to their end.",
    ),
    "resume-nodes": AdminForm(
        "Resume nodes",
        _resume_nodes,
        "/nodes",
        fields=(_NODES,),
        hint="Nodes that are drained or down return to service.",
    ),
    "create-reservation": AdminForm(
        "Create reservation",
        partial(_set_reservation, MessageType.REQUEST_CREATE_RESERVATION),
        "/reservations",
        fields=(Field("Name", "maintenance"), *_RESERVATION_FIELDS),
        hint="Specify an end time or a duration, the nodes or their number, and the users or accounts.",
    ),
    "change-reservation": AdminForm(
        "Change reservation",
        partial(_set_reservation, MessageType.REQUEST_UPDATE_RESERVATION),
        "/reservations",
        ("reservation",),
        _RESERVATION_FIELDS,
        _load_reservation,
    ),
    "delete-reservation": AdminForm(
        "Delete reservation",
        _delete_reservation,
        "/reservations",
        ("reservation",),
        hint="A reservation cannot be deleted while jobs use it.",
        is_destructive=True,
    ),
}
