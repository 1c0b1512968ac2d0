"""`sacctmgr list` for read-only entities: TRES, events, problems, reservations, transactions and wckeys."""

import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from flurm.client import formatting
from flurm.client.abbreviations import parse_keywords
from flurm.client.accounting import table
from flurm.client.accounting.connection import AccountingClient, parse_past_time, parse_uid, split_commas, strip_quotes
from flurm.client.accounting.table import Column
from flurm.client.scontrol.reservations import format_reservation_flags
from flurm.slurm import state_names
from flurm.slurm.periods import day_start
from flurm.slurm.times import format_full_duration
from protocol import messages as wire
from protocol.constants import NO_VAL, NodeState, NodeStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import EventCondFlag, EventType, ProblemType

Filter = tuple[str, Callable[[str], object]]
"""A request field and the parser of its value, which may raise ValueError."""
_NODE_STATES: dict[str, int] = {
    "down": NodeState.DOWN, "drain": NodeStateFlag.DRAIN, "fail": NodeStateFlag.FAIL, "future": NodeState.FUTURE,
    "idle": NodeState.IDLE,
}  # fmt: skip
_EVENT_TYPES = {"cluster": EventType.CLUSTER, "node": EventType.NODE, "all": EventType.ALL}
_PROBLEMS = {
    ProblemType.ACCT_NO_ASSOC: "Account has no Associations",
    ProblemType.ACCT_NO_USERS: "Account has no users",
    ProblemType.USER_NO_ASSOC: "User has no Associations",
    ProblemType.USER_NO_UID: "User does not have a uid",
}
_ENTITY_TITLES = {
    "ACCOUNTS": "Accounts", "ASSOCS": "Associations", "CLUSTERS": "Clusters", "FEDERATIONS": "Federations",
    "JOB": "Job", "QOS": "QOS", "RES": "Resources", "TRES": "TRES", "USERS": "Users", "WCKEYS": "WCKeys",
}  # fmt: skip
_ACTIONS: dict[int, str] = {
    Dbd[name]: f"{verb} {things}"
    for verb in ("Add", "Modify", "Remove")
    for ending, things in _ENTITY_TITLES.items()
    if (name := f"DBD_{verb.upper()}_{ending}") in Dbd.__members__
} | {
    Dbd.DBD_ADD_ACCOUNT_COORDS: "Add Account Coord",
    Dbd.DBD_REMOVE_ACCOUNT_COORDS: "Remove Account Coords",
    Dbd.DBD_FIX_RUNAWAY_JOB: "Fix Runaway Job(s)",
}


class ListSpec(NamedTuple):
    """The request, filters and columns of `sacctmgr list` for a read-only entity, such as events.

    `default_cond` builds the request before any filter is applied. Arguments without a key go to the first filter.
    """

    message_type: int
    default_cond: Callable[[AccountingClient], Any]
    filters: Mapping[str, Filter]
    columns: Callable[[AccountingClient], tuple[Column, ...]]
    default_format: str


def field_column(title: str, width: int, name: str, formatter: Callable[[Any], object] = lambda value: value) -> Column:
    """Return a column that shows a record's attribute `name`."""
    return Column(title, width, lambda record: formatter(getattr(record, name)))


def _list_parser(parse: Callable[[str], object]) -> Callable[[str], list[str]]:
    """Return a parser that applies `parse` to each item of a comma-separated list and returns strings."""
    return lambda text: [str(parse(item)) for item in split_commas(text)]


def _parse_action(text: str) -> int:
    """Return the DBD message type for a transaction action such as `Add Users`. Raises ValueError."""
    return int(table.match_keyword(text.replace(" ", ""), {label: code for code, label in _ACTIONS.items()}, "action"))


def _start_of_yesterday() -> int:
    """Return the Unix time of the local midnight at which yesterday began."""
    return day_start(int(time.time()), -1)


def _event_columns(client: AccountingClient) -> tuple[Column, ...]:
    """Return the columns available to `sacctmgr list event`."""

    def format_user(uid: int) -> str | None:
        """Format a user as `name(uid)`, or return None if the uid is unset."""
        return f"{formatting.user_name(uid)}({uid})" if uid < NO_VAL else None

    def format_node_state(event: wire.DbEvent) -> str | None:
        """Return the short state name of a node event, or None for a cluster event."""
        return state_names.format_node_state(event.state, compact=True) if event.event_type == EventType.NODE else None

    return (
        field_column("Cluster", 10, "cluster"),
        field_column("Cluster Nodes", 20, "cluster_nodes"),
        Column(
            "Duration",
            13,
            lambda event: format_full_duration((event.period_end or int(time.time())) - event.period_start),
        ),
        field_column("Event", 7, "event_type", lambda kind: EventType(kind).name.title()),
        field_column("EventRaw", 8, "event_type"),
        field_column("NodeName", -15, "node_name"),
        field_column("Reason", 30, "reason"),
        field_column("TimeStart", 19, "period_start", formatting.format_time),
        field_column("TimeEnd", 19, "period_end", formatting.format_time),
        Column("State", 6, format_node_state),
        field_column("StateRaw", 8, "state"),
        field_column("TRES", 20, "tres_str", client.format_tres),
        field_column("User", 10, "reason_uid", format_user),
    )


def _reservation_columns(client: AccountingClient) -> tuple[Column, ...]:
    """Return the columns available to `sacctmgr list reservation`."""
    return (
        field_column("Assocs", 10, "assocs"),
        field_column("Cluster", 10, "cluster"),
        field_column("Flags", 20, "flags", format_reservation_flags),
        field_column("ID", 6, "id"),
        field_column("Name", 10, "name"),
        field_column("NodeName", -15, "nodes"),
        field_column("TimeStart", 19, "time_start", formatting.format_time),
        field_column("TimeEnd", 19, "time_end", formatting.format_time),
        field_column("TRES", 20, "tres_str", client.format_tres),
        field_column("UnusedWall", 10, "unused_wall", table.format_float),
    )


_TRANSACTION_COLUMNS = (
    field_column("Time", 19, "timestamp", formatting.format_time),
    field_column("Action", 20, "action", lambda number: _ACTIONS.get(number, number)),
    field_column("Actor", 10, "actor_name"),
    field_column("Where", 20, "where_query"),
    field_column("Info", 20, "set_info"),
    field_column("ID", 6, "id"),
    field_column("Cluster", 10, "clusters"),
    field_column("Account", 10, "accts"),
    field_column("User", 10, "users"),
)
_CLUSTER_FILTERS: dict[str, Filter] = {"clusters": ("cluster_list", split_commas)}
_NAME_FILTERS: dict[str, Filter] = {"names": ("name_list", split_commas), "ids": ("id_list", split_commas)}
_TIME_FILTERS: dict[str, Filter] = {"start": ("time_start", parse_past_time), "end": ("time_end", parse_past_time)}
_DELETED_FILTERS: dict[str, Filter] = {"withdeleted": ("with_deleted", lambda _: 1)}
LIST_SPECS = {
    "event": ListSpec(
        Dbd.DBD_GET_EVENTS,
        lambda client: wire.DbEventCond([client.cluster], period_start=_start_of_yesterday()),
        {
            "event": ("event_type", lambda text: table.match_keyword(text, _EVENT_TYPES, "event type")),
            **_CLUSTER_FILTERS,
            "all_clusters": ("cluster_list", lambda _: None),
            "all_time": ("period_start", lambda _: 0),
            "start": ("period_start", parse_past_time),
            "end": ("period_end", parse_past_time),
            "condflags": ("cond_flags", lambda text: table.match_keyword(text, {"open": EventCondFlag.OPEN}, "flag")),
            "mincpus": ("cpus_min", int),
            "maxcpus": ("cpus_max", int),
            "nodes": ("node_list", str),
            "reason": ("reason_list", split_commas),
            "states": (
                "state_list",
                _list_parser(lambda arg: int(table.match_keyword(arg, _NODE_STATES, "node state"))),
            ),
            "users": ("reason_uid_list", _list_parser(parse_uid)),
        },
        _event_columns,
        "cluster,nodename,start,end,state,reason,user",
    ),
    "problem": ListSpec(
        Dbd.DBD_GET_PROBS,
        lambda _: wire.DbAssocCond(),
        {"accounts": ("acct_list", split_commas), "users": ("user_list", split_commas), **_CLUSTER_FILTERS},
        lambda _: (
            field_column("Cluster", 10, "cluster"),
            field_column("Account", 10, "acct"),
            field_column("User", 10, "user"),
            field_column("Problem", 40, "id", _PROBLEMS.get),
        ),
        "all",
    ),
    "reservation": ListSpec(
        Dbd.DBD_GET_RESVS,
        lambda _: wire.DbReservationCond(),
        {**_NAME_FILTERS, **_CLUSTER_FILTERS, **_TIME_FILTERS, "nodes": ("nodes", str)},
        _reservation_columns,
        "cluster,name%15,tres%30,start,end,unusedwall",
    ),
    "transaction": ListSpec(
        Dbd.DBD_GET_TXN,
        lambda _: wire.DbTxnCond(),
        {
            "ids": ("id_list", split_commas),
            "accounts": ("acct_list", split_commas),
            "action": ("action_list", _list_parser(_parse_action)),
            "actor": ("actor_list", split_commas),
            "users": ("user_list", split_commas),
            "withassocinfo": ("with_assoc_info", lambda _: 1),
            **_CLUSTER_FILTERS,
            **_TIME_FILTERS,
        },
        lambda _: _TRANSACTION_COLUMNS,
        "time,action,actor,where,info",
    ),
    "tres": ListSpec(
        Dbd.DBD_GET_TRES,
        lambda _: wire.DbTresCond(),
        {"type": ("type_list", split_commas), **_NAME_FILTERS, **_DELETED_FILTERS},
        lambda _: (field_column("Type", 8, "type"), field_column("Name", 10, "name"), field_column("ID", 6, "id")),
        "type,name%15,id",
    ),
    "wckey": ListSpec(
        Dbd.DBD_GET_WCKEYS,
        lambda _: wire.DbWckeyCond(),
        {
            **_NAME_FILTERS,
            **_CLUSTER_FILTERS,
            "users": ("user_list", split_commas),
            **_DELETED_FILTERS,
            "wckeys": _NAME_FILTERS["names"],
        },
        lambda _: (
            field_column("WCKey", 10, "name"),
            field_column("Cluster", 10, "cluster"),
            field_column("User", 10, "user"),
            field_column("ID", 6, "id"),
        ),
        "wckey,cluster,user",
    ),
}
_CLUSTER_EVENT_FORMAT = "cluster,tres,start,end,clusternodes"
_SWITCHES = [*parse_keywords("all_c[lusters] all_t[ime] witha[ssocinfo] withd[eleted]")]
_COLUMN_ALIASES = {"start": "TimeStart", "end": "TimeEnd", "timestamp": "Time", "associations": "Assocs"}


def parse_list_args(spec: ListSpec, args: list[str], client: AccountingClient) -> tuple[Any, str]:
    """Parse `sacctmgr list` arguments into `(request, format)`. A repeated filter adds to its values."""
    cond, formats, values = spec.default_cond(client), [], dict[str, Any]()
    for arg in (item for item in args if item.lower() != "where"):
        is_bare = "=" not in arg and not any(item.matches(arg) for item in _SWITCHES)
        key, _, text = (next(iter(spec.filters)), "", arg) if is_bare else arg.partition("=")
        if matched := table.match_keyword(key, {"format": None, **spec.filters}, "option"):
            name, value = matched[0], matched[1](strip_quotes(text))
            if (before := values.get(name)) and isinstance(value, list | str):
                value = before + value if isinstance(value, list) else f"{before},{value}"
            if name == "period_start" and not value:  # all_time clears the default start, not an explicit one
                value = before or 0
            values[name] = value
            setattr(cond, name, value)
        else:
            formats.append(strip_quotes(text))
    if spec.message_type == Dbd.DBD_GET_RESVS:
        cond.time_start = cond.time_start if args else _start_of_yesterday()
        cond.cluster_list = cond.cluster_list or ([client.cluster] if cond.nodes else None)  # slurmdbd needs one
    return cond, ",".join(formats)


def fetch_records(spec: ListSpec, args: list[str], client: AccountingClient) -> list[Any]:
    """Fetch the records for `sacctmgr list ENTITY`, filtered by the `args` that follow ENTITY.

    Raises ValueError.
    """
    return client.fetch_items(spec.message_type, parse_list_args(spec, args, client)[0])


def show(spec: ListSpec, args: list[str], client: AccountingClient, options: Mapping[str, str | None]) -> None:
    """Print the `sacctmgr list` table for a read-only entity, such as events. Raises ValueError."""
    cond, format_spec = parse_list_args(spec, args, client)
    default_format = (
        _CLUSTER_EVENT_FORMAT if getattr(cond, "event_type", None) == EventType.CLUSTER else spec.default_format
    )
    default_format += ",user,account,cluster" * getattr(cond, "with_assoc_info", 0)
    aliases = _COLUMN_ALIASES | ({"name": "WCKey"} if spec is LIST_SPECS["wckey"] else {})
    table.print_table(
        table.select_columns(format_spec or default_format, spec.columns(client), **aliases),
        client.fetch_items(spec.message_type, cond),
        options,
    )
