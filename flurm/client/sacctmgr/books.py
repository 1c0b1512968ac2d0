"""`sacctmgr list` of what it only reads: TRES, events, problems, reservations, transactions, wckeys. A row each."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from flurm.accounting.periods import day_of
from flurm.bridge import states
from flurm.bridge.times import full_span
from flurm.client import texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts, moment, parts, uid_of, unquoted
from flurm.client.accounting.table import Column
from flurm.client.scontrol.reservations import flags_text
from flurm.client.shortened import words as shortened
from protocol import messages as wire
from protocol.constants import NO_VAL, NodeState, NodeStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import EventCondFlag, EventType, ProblemType

__all__ = ["BOOKS", "Book", "field", "found", "read", "show"]

Filter = tuple[str, Callable[[str], object]]
"""A field of the request, and how its value is read, which raises ValueError."""
_STATES: dict[str, int] = {
    "down": NodeState.DOWN, "drain": NodeStateFlag.DRAIN, "fail": NodeStateFlag.FAIL, "future": NodeState.FUTURE,
    "idle": NodeState.IDLE,
}  # fmt: skip
_KINDS = {"cluster": EventType.CLUSTER, "node": EventType.NODE, "all": EventType.ALL}
_PROBLEMS = {
    ProblemType.ACCT_NO_ASSOC: "Account has no Associations",
    ProblemType.ACCT_NO_USERS: "Account has no users",
    ProblemType.USER_NO_ASSOC: "User has no Associations",
    ProblemType.USER_NO_UID: "User does not have a uid",
}
_THINGS = {
    "ACCOUNTS": "Accounts", "ASSOCS": "Associations", "CLUSTERS": "Clusters", "FEDERATIONS": "Federations",
    "JOB": "Job", "QOS": "QOS", "RES": "Resources", "TRES": "TRES", "USERS": "Users", "WCKEYS": "WCKeys",
}  # fmt: skip
_ACTIONS: dict[int, str] = {
    Dbd[name]: f"{verb} {things}"
    for verb in ("Add", "Modify", "Remove")
    for ending, things in _THINGS.items()
    if (name := f"DBD_{verb.upper()}_{ending}") in Dbd.__members__
} | {
    Dbd.DBD_ADD_ACCOUNT_COORDS: "Add Account Coord",
    Dbd.DBD_REMOVE_ACCOUNT_COORDS: "Remove Account Coords",
    Dbd.DBD_FIX_RUNAWAY_JOB: "Fix Runaway Job(s)",
}


class Book(NamedTuple):
    """`begin` gives the request as it is before any filter; bare words go to the first of those."""

    request: int
    begin: Callable[[Accounts], Any]
    filters: Mapping[str, Filter]
    columns: Callable[[Accounts], tuple[Column, ...]]
    usual: str


def field(title: str, width: int, name: str, written: Callable[[Any], object] = lambda value: value) -> Column:
    """The column of a record's field."""
    return Column(title, width, lambda record: written(getattr(record, name)))


def _each(read: Callable[[str], object]) -> Callable[[str], list[str]]:
    return lambda text: [str(read(each)) for each in parts(text)]


def _action(text: str) -> int:
    return int(table.named(text.replace(" ", ""), {words: its for its, words in _ACTIONS.items()}, "action"))


def _yesterday() -> int:
    return day_of(int(time.time()), -1)


def _of_events(asked: Accounts) -> tuple[Column, ...]:
    def by(uid: int) -> str | None:
        return f"{texts.user_name(uid)}({uid})" if uid < NO_VAL else None

    def state(event: wire.DbEvent) -> str | None:
        return states.node_state(event.state, compact=True) if event.event_type == EventType.NODE else None

    return (
        field("Cluster", 10, "cluster"),
        field("Cluster Nodes", 20, "cluster_nodes"),
        Column("Duration", 13, lambda event: full_span((event.period_end or int(time.time())) - event.period_start)),
        field("Event", 7, "event_type", lambda kind: EventType(kind).name.title()),
        field("EventRaw", 8, "event_type"),
        field("NodeName", -15, "node_name"),
        field("Reason", 30, "reason"),
        field("TimeStart", 19, "period_start", texts.moment),
        field("TimeEnd", 19, "period_end", texts.moment),
        Column("State", 6, state),
        field("StateRaw", 8, "state"),
        field("TRES", 20, "tres_str", asked.tres_text),
        field("User", 10, "reason_uid", by),
    )


def _of_reservations(asked: Accounts) -> tuple[Column, ...]:
    return (
        field("Assocs", 10, "assocs"),
        field("Cluster", 10, "cluster"),
        field("Flags", 20, "flags", flags_text),
        field("ID", 6, "id"),
        field("Name", 10, "name"),
        field("NodeName", -15, "nodes"),
        field("TimeStart", 19, "time_start", texts.moment),
        field("TimeEnd", 19, "time_end", texts.moment),
        field("TRES", 20, "tres_str", asked.tres_text),
        field("UnusedWall", 10, "unused_wall", table.fraction),
    )


_OF_TRANSACTIONS = (
    field("Time", 19, "timestamp", texts.moment),
    field("Action", 20, "action", lambda number: _ACTIONS.get(number, number)),
    field("Actor", 10, "actor_name"),
    field("Where", 20, "where_query"),
    field("Info", 20, "set_info"),
    field("ID", 6, "id"),
    field("Cluster", 10, "clusters"),
    field("Account", 10, "accts"),
    field("User", 10, "users"),
)
_CLUSTERS: dict[str, Filter] = {"clusters": ("cluster_list", parts)}
_NAMES: dict[str, Filter] = {"names": ("name_list", parts), "ids": ("id_list", parts)}
_TIMES: dict[str, Filter] = {"start": ("time_start", moment), "end": ("time_end", moment)}
_DELETED: dict[str, Filter] = {"withdeleted": ("with_deleted", lambda _: 1)}
BOOKS = {
    "event": Book(
        Dbd.DBD_GET_EVENTS,
        lambda asked: wire.DbEventCond([asked.cluster], period_start=_yesterday()),
        {
            "event": ("event_type", lambda text: table.named(text, _KINDS, "event type")),
            **_CLUSTERS,
            "all_clusters": ("cluster_list", lambda _: None),
            "all_time": ("period_start", lambda _: 0),
            "start": ("period_start", moment),
            "end": ("period_end", moment),
            "condflags": ("cond_flags", lambda text: table.named(text, {"open": EventCondFlag.OPEN}, "flag")),
            "mincpus": ("cpus_min", int),
            "maxcpus": ("cpus_max", int),
            "nodes": ("node_list", str),
            "reason": ("reason_list", parts),
            "states": ("state_list", _each(lambda word: int(table.named(word, _STATES, "node state")))),
            "users": ("reason_uid_list", _each(uid_of)),
        },
        _of_events,
        "cluster,nodename,start,end,state,reason,user",
    ),
    "problem": Book(
        Dbd.DBD_GET_PROBS,
        lambda _: wire.DbAssocCond(),
        {"accounts": ("acct_list", parts), "users": ("user_list", parts), **_CLUSTERS},
        lambda _: (
            field("Cluster", 10, "cluster"),
            field("Account", 10, "acct"),
            field("User", 10, "user"),
            field("Problem", 40, "id", _PROBLEMS.get),
        ),
        "all",
    ),
    "reservation": Book(
        Dbd.DBD_GET_RESVS,
        lambda _: wire.DbReservationCond(),
        {**_NAMES, **_CLUSTERS, **_TIMES, "nodes": ("nodes", str)},
        _of_reservations,
        "cluster,name%15,tres%30,start,end,unusedwall",
    ),
    "transaction": Book(
        Dbd.DBD_GET_TXN,
        lambda _: wire.DbTxnCond(),
        {
            "ids": ("id_list", parts),
            "accounts": ("acct_list", parts),
            "action": ("action_list", _each(_action)),
            "actor": ("actor_list", parts),
            "users": ("user_list", parts),
            "withassocinfo": ("with_assoc_info", lambda _: 1),
            **_CLUSTERS,
            **_TIMES,
        },
        lambda _: _OF_TRANSACTIONS,
        "time,action,actor,where,info",
    ),
    "tres": Book(
        Dbd.DBD_GET_TRES,
        lambda _: wire.DbTresCond(),
        {"type": ("type_list", parts), **_NAMES, **_DELETED},
        lambda _: (field("Type", 8, "type"), field("Name", 10, "name"), field("ID", 6, "id")),
        "type,name%15,id",
    ),
    "wckey": Book(
        Dbd.DBD_GET_WCKEYS,
        lambda _: wire.DbWckeyCond(),
        {**_NAMES, **_CLUSTERS, "users": ("user_list", parts), **_DELETED, "wckeys": _NAMES["names"]},
        lambda _: (
            field("WCKey", 10, "name"),
            field("Cluster", 10, "cluster"),
            field("User", 10, "user"),
            field("ID", 6, "id"),
        ),
        "wckey,cluster,user",
    ),
}
_OF_CLUSTER_EVENTS = "cluster,tres,start,end,clusternodes"
_SWITCHES = [*shortened("all_c[lusters] all_t[ime] witha[ssocinfo] withd[eleted]")]
_OTHER_NAMES = {"start": "TimeStart", "end": "TimeEnd", "timestamp": "Time", "associations": "Assocs"}


def read(book: Book, words: list[str], asked: Accounts) -> tuple[Any, str]:
    """The request, and the format that is given. A filter that comes again names more."""
    cond, formats, said = book.begin(asked), [], dict[str, Any]()
    for word in (each for each in words if each.lower() != "where"):
        is_bare = "=" not in word and not any(each.is_meant(word) for each in _SWITCHES)
        key, _, text = (next(iter(book.filters)), "", word) if is_bare else word.partition("=")
        if chosen := table.named(key, {"format": None, **book.filters}, "option"):
            name, value = chosen[0], chosen[1](unquoted(text))
            if (before := said.get(name)) and isinstance(value, list | str):
                value = before + value if isinstance(value, list) else f"{before},{value}"
            if name == "period_start" and not value:  # all_time takes away the default, not a start that was given
                value = before or 0
            said[name] = value
            setattr(cond, name, value)
        else:
            formats.append(unquoted(text))
    if book.request == Dbd.DBD_GET_RESVS:
        cond.time_start = cond.time_start if words else _yesterday()
        cond.cluster_list = cond.cluster_list or ([asked.cluster] if cond.nodes else None)  # a slurmdbd needs one
    return cond, ",".join(formats)


def found(book: Book, words: list[str], asked: Accounts) -> list[Any]:
    """The records that the words behind its name mean. Raises ValueError."""
    return asked.items(book.request, read(book, words, asked)[0])


def show(book: Book, words: list[str], asked: Accounts, options: Mapping[str, str | None]) -> None:
    """Print them. Raises ValueError."""
    cond, wanted = read(book, words, asked)
    usual = _OF_CLUSTER_EVENTS if getattr(cond, "event_type", None) == EventType.CLUSTER else book.usual
    usual += ",user,account,cluster" * getattr(cond, "with_assoc_info", 0)
    others = _OTHER_NAMES | ({"name": "WCKey"} if book is BOOKS["wckey"] else {})
    table.show(table.chosen(wanted or usual, book.columns(asked), **others), asked.items(book.request, cond), options)
