"""Every request that a keeper of accounts serves, a row each: who may make it, what decides, and its reply."""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.accounting import controllers, housekeeping
from flurm.accounting.desk import Desk
from flurm.accounting.errors import Away
from flurm.accounting.registry import (
    accounts,
    associations,
    choosing,
    clusters,
    federations,
    qos,
    resources,
    users,
    wckeys,
)
from flurm.accounting.registry.draft import Draft, among, denied
from flurm.accounting.registry.shown import Shown
from flurm.core.outcome import AdminLevel
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.codec import message_name
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.hostlist import HostlistError
from protocol.nested import Message
from protocol.versions import Version

__all__ = ["REQUESTS", "Who", "answer"]

Function = Callable[[Any, Desk], Any]


class Who(StrEnum):
    """Whom a request is for; all above him may make it too. What is whose is decided by its function."""

    ANYBODY = "anybody"
    COORDINATORS = "coordinators"
    OPERATORS = "operators"
    ADMINISTRATORS = "administrators"
    DAEMONS = "root, SlurmUser"


class Request(NamedTuple):
    """Without a `reply` the function gives a text for the client, nothing, or the whole message."""

    who: Who
    function: Function
    reply: int = 0
    private: str = ""
    """The word of PrivateData that keeps it for operators."""


def _registry(function: Callable[[Any, Draft], Any]) -> Function:
    return lambda record, desk: function(record, desk.draft)


def _history(query: str) -> Function:
    return lambda record, desk: desk.query(query, record)


def _associations(cond: wire.DbAssocCond, desk: Desk) -> wire.DbdAssocs:
    if choosing.wants_usage(cond):
        return desk.query("association usage", cond)
    return wire.DbdAssocs(choosing.seen(cond, desk.draft))


def _users(cond: wire.DbUserCond, desk: Desk) -> wire.DbdUsers:
    if choosing.wants_usage(cond.assoc_cond):
        return desk.query("user usage", (cond, desk.cluster))
    return users.get(cond, desk.draft, desk.cluster)


def _wckeys(cond: wire.DbWckeyCond, desk: Desk) -> wire.DbdWckeys:
    try:
        return desk.query("wckeys", cond)
    except Away:  # a controller needs no more than those of the registry
        if cond.with_usage:
            raise
    return wire.DbdWckeys([*map(Shown(desk.draft.registry).wckey, wckeys.chosen(cond, desk.draft))])


def _clusters(cond: wire.DbClusterCond, desk: Desk) -> wire.DbdClusters:
    versions = cond.rpc_version_list
    cond = replace(cond, rpc_version_list=None)  # that of the own cluster is not in the registry
    try:
        found = desk.query("cluster usage" if cond.with_usage else "clusters", cond).items or []
    except Away:  # sbatch -M needs no more than this
        if cond.with_usage:
            raise
        found = clusters.get(cond, desk.draft)
    for each in found:
        if each.name == desk.keeper.own_cluster:
            (each.control_host, each.control_port), each.rpc_version = desk.here, desk.version
    return wire.DbdClusters([each for each in found if among(each.rpc_version, versions)])


def _remove_clusters(cond: wire.DbClusterCond, desk: Desk) -> wire.DbdLines:
    if desk.keeper.own_cluster and among(desk.keeper.own_cluster, cond.cluster_list):
        raise denied("A controller cannot remove its own cluster from accounting")
    return clusters.remove(cond, desk.draft)


def _add_federations(request: wire.DbdFederations, desk: Desk) -> None:
    if desk.keeper.own_cluster:  # no sibling could register here
        raise desk.keeper.no_daemon()
    federations.add(request, desk.draft)


def _told(number: int) -> Request:
    return Request(Who.DAEMONS, lambda record, desk: controllers.take([Message(number, record)], desk)[0])


_LINES = Dbd.DBD_GOT_LIST
REQUESTS: dict[int, Request] = {
    Dbd.DBD_GET_JOBS_COND: Request(Who.ANYBODY, _history("jobs"), Dbd.DBD_GOT_JOBS),
    Dbd.DBD_MODIFY_JOB: Request(Who.ANYBODY, _history("modify jobs"), _LINES),
    Dbd.DBD_FIX_RUNAWAY_JOB: Request(Who.OPERATORS, _history("end runaway jobs")),
    Dbd.DBD_GET_EVENTS: Request(Who.ANYBODY, _history("events"), Dbd.DBD_GOT_EVENTS, "events"),
    Dbd.DBD_GET_RESVS: Request(Who.ANYBODY, _history("reservations"), Dbd.DBD_GOT_RESVS, "reservations"),
    Dbd.DBD_GET_INSTANCES: Request(Who.ANYBODY, lambda *_: wire.DbdInstances([]), Dbd.DBD_GOT_INSTANCES, "events"),
    Dbd.DBD_GET_TXN: Request(Who.ANYBODY, _history("transactions"), Dbd.DBD_GOT_TXN),

    Dbd.DBD_GET_ACCOUNTS: Request(Who.ANYBODY, _registry(accounts.get), Dbd.DBD_GOT_ACCOUNTS),
    Dbd.DBD_ADD_ACCOUNTS: Request(Who.COORDINATORS, _registry(accounts.add)),
    Dbd.DBD_ADD_ACCOUNTS_COND: Request(Who.COORDINATORS, _registry(accounts.add_everywhere)),
    Dbd.DBD_MODIFY_ACCOUNTS: Request(Who.OPERATORS, _registry(accounts.modify), _LINES),
    Dbd.DBD_REMOVE_ACCOUNTS: Request(Who.OPERATORS, _registry(accounts.remove), _LINES),
    Dbd.DBD_ADD_ACCOUNT_COORDS: Request(Who.COORDINATORS, _registry(accounts.add_coordinators)),
    Dbd.DBD_REMOVE_ACCOUNT_COORDS: Request(Who.COORDINATORS, _registry(accounts.remove_coordinators), _LINES),

    Dbd.DBD_GET_USERS: Request(Who.ANYBODY, _users, Dbd.DBD_GOT_USERS),
    Dbd.DBD_ADD_USERS: Request(Who.COORDINATORS, _registry(users.add)),
    Dbd.DBD_ADD_USERS_COND: Request(Who.COORDINATORS, _registry(users.add_everywhere)),
    Dbd.DBD_MODIFY_USERS: Request(Who.ANYBODY, _registry(users.modify), _LINES),
    Dbd.DBD_REMOVE_USERS: Request(Who.COORDINATORS, _registry(users.remove), _LINES),

    Dbd.DBD_GET_ASSOCS: Request(Who.ANYBODY, _associations, Dbd.DBD_GOT_ASSOCS),
    Dbd.DBD_ADD_ASSOCS: Request(Who.COORDINATORS, _registry(associations.add_all)),
    Dbd.DBD_MODIFY_ASSOCS: Request(Who.ANYBODY, _registry(associations.modify), _LINES),
    Dbd.DBD_REMOVE_ASSOCS: Request(Who.COORDINATORS, _registry(associations.remove), _LINES),
    Dbd.DBD_GET_PROBS: Request(Who.OPERATORS, _registry(associations.problems), Dbd.DBD_GOT_PROBS),

    Dbd.DBD_GET_WCKEYS: Request(Who.ANYBODY, _wckeys, Dbd.DBD_GOT_WCKEYS),
    Dbd.DBD_ADD_WCKEYS: Request(Who.OPERATORS, _registry(wckeys.add_all)),
    Dbd.DBD_REMOVE_WCKEYS: Request(Who.OPERATORS, _registry(wckeys.remove), _LINES),

    Dbd.DBD_GET_QOS: Request(Who.ANYBODY, _registry(qos.get), Dbd.DBD_GOT_QOS),
    Dbd.DBD_ADD_QOS: Request(Who.ADMINISTRATORS, _registry(qos.add)),
    Dbd.DBD_MODIFY_QOS: Request(Who.ADMINISTRATORS, _registry(qos.modify), _LINES),
    Dbd.DBD_REMOVE_QOS: Request(Who.ADMINISTRATORS, _registry(qos.remove), _LINES),

    Dbd.DBD_GET_CLUSTERS: Request(Who.ANYBODY, _clusters, Dbd.DBD_GOT_CLUSTERS),
    Dbd.DBD_ADD_CLUSTERS: Request(Who.ADMINISTRATORS, _registry(clusters.add)),
    Dbd.DBD_MODIFY_CLUSTERS: Request(Who.ADMINISTRATORS, _registry(clusters.modify), _LINES),
    Dbd.DBD_REMOVE_CLUSTERS: Request(Who.ADMINISTRATORS, _remove_clusters, _LINES),
    Dbd.DBD_GET_TRES: Request(Who.ANYBODY, _registry(clusters.get_tres), Dbd.DBD_GOT_TRES),
    Dbd.DBD_ADD_TRES: Request(Who.OPERATORS, _registry(clusters.add_tres)),

    Dbd.DBD_GET_FEDERATIONS: Request(Who.ANYBODY, _registry(federations.get), Dbd.DBD_GOT_FEDERATIONS),
    Dbd.DBD_ADD_FEDERATIONS: Request(Who.ADMINISTRATORS, _add_federations),
    Dbd.DBD_MODIFY_FEDERATIONS: Request(Who.ADMINISTRATORS, _registry(federations.modify), _LINES),
    Dbd.DBD_REMOVE_FEDERATIONS: Request(Who.ADMINISTRATORS, _registry(federations.remove), _LINES),

    Dbd.DBD_GET_RES: Request(Who.ANYBODY, _registry(resources.get), Dbd.DBD_GOT_RES),
    Dbd.DBD_ADD_RES: Request(Who.ADMINISTRATORS, _registry(resources.add)),
    Dbd.DBD_MODIFY_RES: Request(Who.ADMINISTRATORS, _registry(resources.modify), _LINES),
    Dbd.DBD_REMOVE_RES: Request(Who.ADMINISTRATORS, _registry(resources.remove), _LINES),

    Dbd.DBD_GET_CONFIG: Request(Who.ANYBODY, housekeeping.configuration),
    Dbd.DBD_GET_STATS: Request(Who.ADMINISTRATORS, housekeeping.statistics, Dbd.DBD_GOT_STATS),
    Dbd.DBD_CLEAR_STATS: Request(Who.ADMINISTRATORS, housekeeping.clear_statistics),
    Dbd.DBD_ROLL_USAGE: Request(Who.OPERATORS, housekeeping.roll),
    Dbd.DBD_ARCHIVE_DUMP: Request(Who.DAEMONS, housekeeping.archive),
    Dbd.DBD_ARCHIVE_LOAD: Request(Who.DAEMONS, housekeeping.load),
    Dbd.DBD_RECONFIG: Request(Who.ADMINISTRATORS, lambda _, desk: desk.keeper.reconfigure()),
    Dbd.DBD_SHUTDOWN: Request(Who.ADMINISTRATORS, lambda _, desk: desk.keeper.shut_down()),

    Dbd.DBD_SEND_MULT_MSG: Request(Who.DAEMONS, controllers.several, Dbd.DBD_GOT_MULT_MSG),
    Dbd.DBD_SEND_MULT_JOB_START: Request(Who.DAEMONS, controllers.job_starts, Dbd.DBD_GOT_MULT_JOB_START),
    **{number: _told(number) for number in sorted(controllers.TOLD)},
}  # fmt: skip
_LEVELS = {
    Who.ANYBODY: AdminLevel.NONE,
    Who.COORDINATORS: AdminLevel.OPERATOR,
    Who.OPERATORS: AdminLevel.OPERATOR,
    Who.ADMINISTRATORS: AdminLevel.ADMINISTRATOR,
    Who.DAEMONS: AdminLevel.SUPER_USER,
}
_BEFORE_24_11: dict[int, int] = {
    Errno.ESLURM_NO_REMOVE_DEFAULT_QOS: Errno.ESLURM_INVALID_QOS,
    Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT: Errno.ESLURM_ACCESS_DENIED,
}
"""The closest number for which an older sacctmgr has words: of an addition that is refused it prints nothing else."""


def answer(number: int, record: Any, desk: Desk) -> tuple[int, Any]:
    """The number and the body of the answer to a request."""
    code = 0
    try:
        said = _said(number, record, desk)
    except TurnedDown as refusal:
        code, said = refusal.number, str(refusal)
    except HostlistError as error:
        code, said = Errno.ESLURM_INVALID_NODE_NAME, str(error)
    except Away as error:
        code, said = Errno.ESLURM_DB_CONNECTION, f"The accounting database cannot be used now: {error}"
    if desk.version < Version.V24_11:
        code = _BEFORE_24_11.get(code, code)
    if isinstance(said, str | None):
        return MessageType.PERSIST_RC, wire.PersistReply(said, 0, code & 0xFFFFFFFF, number)
    return (said.number, said.record) if isinstance(said, Message) else (REQUESTS[number].reply, said)


def _said(number: int, record: Any, desk: Desk) -> Any:
    if isinstance(record, wire.DbdFini):
        return desk.commit() if record.commit else desk.roll_back()
    if number not in REQUESTS:
        raise TurnedDown(
            Errno.ESLURM_NOT_SUPPORTED, f"FLURM does not support the accounting request {message_name(number)}"
        )
    said = desk.decide(partial(_carried_out, REQUESTS[number], record, desk))
    if number == Dbd.DBD_ADD_TRES or desk.is_controller:  # slurmctld sends no commit, also before it has registered
        desk.commit()
    return said


def _carried_out(request: Request, record: Any, desk: Desk) -> Any:
    draft = desk.draft
    coordinates = request.who is Who.COORDINATORS and draft.looks_after_any()
    if draft.level < _LEVELS[request.who] and not coordinates:
        raise denied()
    if draft.hides(request.private):
        raise TurnedDown(Errno.ESLURM_ACCESS_DENIED)
    return request.function(record, desk)
