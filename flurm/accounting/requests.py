"""The dispatch table of accounting requests: the required role, handler and reply type of each."""

from collections.abc import Callable
from enum import StrEnum
from functools import partial
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from flurm.accounting import admin_requests, controller_rpc
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.registry import (
    accounts,
    associations,
    clusters,
    default_account,
    federations,
    filters,
    qos,
    quota_guard,
    resources,
    users,
    wckeys,
)
from flurm.accounting.registry.transaction import RegistryTransaction, access_denied_error
from flurm.accounting.session import ClientSession
from flurm.bridge.accounting.name_filters import matches_filter
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.core.outcome import AdminLevel
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.codec import message_name
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType
from protocol.dbd_nested import NestedMessage
from protocol.errno import Errno
from protocol.hostlist import HostlistError
from protocol.versions import Version

Handler = Callable[[Any, ClientSession], Any]


class Role(StrEnum):
    """The lowest role that may make an accounting request. Handlers check access to single records."""

    ANYBODY = "anybody"
    COORDINATORS = "coordinators"
    OPERATORS = "operators"
    ADMINISTRATORS = "administrators"
    DAEMONS = "root, SlurmUser"


class RequestSpec(NamedTuple):
    """The required role, handler and reply type of one accounting request.

    Without a `reply_type`, the handler returns a string for the client, None, or a complete message.
    """

    role: Role
    handler: Handler
    reply_type: int = 0
    private_data: str = ""
    """The PrivateData value that restricts the request to operators."""


def _registry(function: Callable[[Any, RegistryTransaction], Any]) -> Handler:
    """Return a handler for an accounting request about sacctmgr entities such as accounts or QOS.

    It calls `function` with the request and the session's transaction.
    """
    return lambda record, session: function(record, session.txn)


def _history(query: str) -> Handler:
    """Return an accounting request handler that runs the named query on the job and usage database."""
    return lambda record, session: session.query(query, record)


def _get_associations(cond: wire.DbAssocCond, session: ClientSession) -> wire.DbdAssocs:
    """Handle DBD_GET_ASSOCS: return the visible matching associations, with usage if requested."""
    if filters.wants_usage(cond):
        return cast("wire.DbdAssocs", session.query("association usage", cond))
    return wire.DbdAssocs(filters.visible_associations(cond, session.txn))


def _get_users(cond: wire.DbUserCond, session: ClientSession) -> wire.DbdUsers:
    """Handle DBD_GET_USERS: return the matching users, with their associations' usage if requested."""
    if filters.wants_usage(cond.assoc_cond):
        return cast("wire.DbdUsers", session.query("user usage", (cond, session.cluster)))
    return users.get(cond, session.txn, session.cluster)


def _get_wckeys(cond: wire.DbWckeyCond, session: ClientSession) -> wire.DbdWckeys:
    """Handle DBD_GET_WCKEYS: return the matching wckeys.

    If the job database is down and no usage is requested, only those defined with sacctmgr are returned.
    """
    try:
        return cast("wire.DbdWckeys", session.query("wckeys", cond))
    except AccountingUnavailableError:  # a controller needs only the wckeys in the registry
        if cond.with_usage:
            raise
    return wire.DbdWckeys([*map(RegistryView(session.txn.registry).wckey, wckeys.find_wckeys(cond, session.txn))])


def _get_clusters(cond: wire.DbClusterCond, session: ClientSession) -> wire.DbdClusters:
    """Handle DBD_GET_CLUSTERS: return the matching clusters.

    If the job database is down and no usage is requested, the clusters' definitions alone are returned.
    """
    versions = cond.rpc_version_list
    cond = replace(cond, rpc_version_list=None)  # the local cluster's version is not in the registry
    try:
        records = session.query("cluster usage" if cond.with_usage else "clusters", cond).items or []
    except AccountingUnavailableError:  # the registry is enough for sbatch -M
        if cond.with_usage:
            raise
        records = clusters.get(cond, session.txn)
    for cluster in records:
        if cluster.name == session.backend.local_cluster:
            (cluster.control_host, cluster.control_port), cluster.rpc_version = session.local_address, session.version
    return wire.DbdClusters([cluster for cluster in records if matches_filter(cluster.rpc_version, versions)])


def _remove_clusters(cond: wire.DbClusterCond, session: ClientSession) -> wire.DbdLines:
    """Handle DBD_REMOVE_CLUSTERS. A controller's built-in accounting cannot remove its own cluster."""
    if session.backend.local_cluster and matches_filter(session.backend.local_cluster, cond.cluster_list):
        raise access_denied_error("A controller cannot remove its own cluster from accounting")
    return clusters.remove(cond, session.txn)


def _add_federations(request: wire.DbdFederations, session: ClientSession) -> None:
    """Handle DBD_ADD_FEDERATIONS, which only flurmdbd supports, not the built-in accounting."""
    if session.backend.local_cluster:  # no sibling could register here
        raise session.backend.daemon_required_error()
    federations.add(request, session.txn)


def _controller_message_spec(message_type: int) -> RequestSpec:
    """Return the dispatch entry that stores a controller's DBD message, such as DBD_JOB_START."""
    return RequestSpec(
        Role.DAEMONS,
        lambda record, session: controller_rpc.store_messages([NestedMessage(message_type, record)], session)[0],
    )


_GOT_LIST = Dbd.DBD_GOT_LIST
REQUESTS: dict[int, RequestSpec] = {
    Dbd.DBD_GET_JOBS_COND: RequestSpec(Role.ANYBODY, _history("jobs"), Dbd.DBD_GOT_JOBS),
    Dbd.DBD_MODIFY_JOB: RequestSpec(Role.ANYBODY, _history("modify jobs"), _GOT_LIST),
    Dbd.DBD_FIX_RUNAWAY_JOB: RequestSpec(Role.OPERATORS, _history("end runaway jobs")),
    Dbd.DBD_GET_EVENTS: RequestSpec(Role.ANYBODY, _history("events"), Dbd.DBD_GOT_EVENTS, "events"),
    Dbd.DBD_GET_RESVS: RequestSpec(Role.ANYBODY, _history("reservations"), Dbd.DBD_GOT_RESVS, "reservations"),
    Dbd.DBD_GET_INSTANCES: RequestSpec(Role.ANYBODY, lambda *_: wire.DbdInstances([]), Dbd.DBD_GOT_INSTANCES, "events"),
    Dbd.DBD_GET_TXN: RequestSpec(Role.ANYBODY, _history("transactions"), Dbd.DBD_GOT_TXN),

    Dbd.DBD_GET_ACCOUNTS: RequestSpec(Role.ANYBODY, _registry(accounts.get), Dbd.DBD_GOT_ACCOUNTS),
    Dbd.DBD_ADD_ACCOUNTS: RequestSpec(Role.COORDINATORS, _registry(accounts.add)),
    Dbd.DBD_ADD_ACCOUNTS_COND: RequestSpec(Role.COORDINATORS, _registry(accounts.add_on_clusters)),
    Dbd.DBD_MODIFY_ACCOUNTS: RequestSpec(Role.OPERATORS, _registry(accounts.modify), _GOT_LIST),
    Dbd.DBD_REMOVE_ACCOUNTS: RequestSpec(Role.OPERATORS, _registry(accounts.remove), _GOT_LIST),
    Dbd.DBD_ADD_ACCOUNT_COORDS: RequestSpec(Role.COORDINATORS, _registry(accounts.add_coordinators)),
    Dbd.DBD_REMOVE_ACCOUNT_COORDS: RequestSpec(Role.COORDINATORS, _registry(accounts.remove_coordinators), _GOT_LIST),

    Dbd.DBD_GET_USERS: RequestSpec(Role.ANYBODY, _get_users, Dbd.DBD_GOT_USERS),
    Dbd.DBD_ADD_USERS: RequestSpec(Role.COORDINATORS, _registry(users.add)),
    Dbd.DBD_ADD_USERS_COND: RequestSpec(Role.COORDINATORS, _registry(users.add_on_clusters)),
    Dbd.DBD_MODIFY_USERS: RequestSpec(Role.ANYBODY, _registry(users.modify), _GOT_LIST),
    Dbd.DBD_REMOVE_USERS: RequestSpec(Role.COORDINATORS, _registry(users.remove), _GOT_LIST),

    Dbd.DBD_GET_ASSOCS: RequestSpec(Role.ANYBODY, _get_associations, Dbd.DBD_GOT_ASSOCS),
    Dbd.DBD_ADD_ASSOCS: RequestSpec(Role.COORDINATORS, _registry(associations.add_all)),
    Dbd.DBD_MODIFY_ASSOCS: RequestSpec(Role.ANYBODY, _registry(associations.modify), _GOT_LIST),
    Dbd.DBD_REMOVE_ASSOCS: RequestSpec(Role.COORDINATORS, _registry(associations.remove), _GOT_LIST),
    Dbd.DBD_GET_PROBS: RequestSpec(Role.OPERATORS, _registry(associations.get_problems), Dbd.DBD_GOT_PROBS),

    Dbd.DBD_GET_WCKEYS: RequestSpec(Role.ANYBODY, _get_wckeys, Dbd.DBD_GOT_WCKEYS),
    Dbd.DBD_ADD_WCKEYS: RequestSpec(Role.OPERATORS, _registry(wckeys.add_all)),
    Dbd.DBD_REMOVE_WCKEYS: RequestSpec(Role.OPERATORS, _registry(wckeys.remove), _GOT_LIST),

    Dbd.DBD_GET_QOS: RequestSpec(Role.ANYBODY, _registry(qos.get), Dbd.DBD_GOT_QOS),
    Dbd.DBD_ADD_QOS: RequestSpec(Role.ADMINISTRATORS, _registry(qos.add)),
    Dbd.DBD_MODIFY_QOS: RequestSpec(Role.ADMINISTRATORS, _registry(qos.modify), _GOT_LIST),
    Dbd.DBD_REMOVE_QOS: RequestSpec(Role.ADMINISTRATORS, _registry(qos.remove), _GOT_LIST),

    Dbd.DBD_GET_CLUSTERS: RequestSpec(Role.ANYBODY, _get_clusters, Dbd.DBD_GOT_CLUSTERS),
    Dbd.DBD_ADD_CLUSTERS: RequestSpec(Role.ADMINISTRATORS, _registry(clusters.add)),
    Dbd.DBD_MODIFY_CLUSTERS: RequestSpec(Role.ADMINISTRATORS, _registry(clusters.modify), _GOT_LIST),
    Dbd.DBD_REMOVE_CLUSTERS: RequestSpec(Role.ADMINISTRATORS, _remove_clusters, _GOT_LIST),
    Dbd.DBD_GET_TRES: RequestSpec(Role.ANYBODY, _registry(clusters.get_tres), Dbd.DBD_GOT_TRES),
    Dbd.DBD_ADD_TRES: RequestSpec(Role.OPERATORS, _registry(clusters.add_tres)),

    Dbd.DBD_GET_FEDERATIONS: RequestSpec(Role.ANYBODY, _registry(federations.get), Dbd.DBD_GOT_FEDERATIONS),
    Dbd.DBD_ADD_FEDERATIONS: RequestSpec(Role.ADMINISTRATORS, _add_federations),
    Dbd.DBD_MODIFY_FEDERATIONS: RequestSpec(Role.ADMINISTRATORS, _registry(federations.modify), _GOT_LIST),
    Dbd.DBD_REMOVE_FEDERATIONS: RequestSpec(Role.ADMINISTRATORS, _registry(federations.remove), _GOT_LIST),

    Dbd.DBD_GET_RES: RequestSpec(Role.ANYBODY, _registry(resources.get), Dbd.DBD_GOT_RES),
    Dbd.DBD_ADD_RES: RequestSpec(Role.ADMINISTRATORS, _registry(resources.add)),
    Dbd.DBD_MODIFY_RES: RequestSpec(Role.ADMINISTRATORS, _registry(resources.modify), _GOT_LIST),
    Dbd.DBD_REMOVE_RES: RequestSpec(Role.ADMINISTRATORS, _registry(resources.remove), _GOT_LIST),

    Dbd.DBD_GET_CONFIG: RequestSpec(Role.ANYBODY, admin_requests.get_config),
    Dbd.DBD_GET_STATS: RequestSpec(Role.ADMINISTRATORS, admin_requests.get_statistics, Dbd.DBD_GOT_STATS),
    Dbd.DBD_CLEAR_STATS: RequestSpec(Role.ADMINISTRATORS, admin_requests.clear_statistics),
    Dbd.DBD_ROLL_USAGE: RequestSpec(Role.OPERATORS, admin_requests.roll_up_usage),
    Dbd.DBD_ARCHIVE_DUMP: RequestSpec(Role.DAEMONS, admin_requests.dump_archive),
    Dbd.DBD_ARCHIVE_LOAD: RequestSpec(Role.DAEMONS, admin_requests.load_archive),
    Dbd.DBD_RECONFIG: RequestSpec(Role.ADMINISTRATORS, lambda _, session: session.backend.reconfigure()),
    Dbd.DBD_SHUTDOWN: RequestSpec(Role.ADMINISTRATORS, lambda _, session: session.backend.shut_down()),

    Dbd.DBD_SEND_MULT_MSG: RequestSpec(Role.DAEMONS, controller_rpc.handle_message_batch, Dbd.DBD_GOT_MULT_MSG),
    Dbd.DBD_SEND_MULT_JOB_START: RequestSpec(Role.DAEMONS, controller_rpc.handle_job_starts,
                                             Dbd.DBD_GOT_MULT_JOB_START),
    **{kind: _controller_message_spec(kind) for kind in sorted(controller_rpc.CONTROLLER_MESSAGE_TYPES)},
}  # fmt: skip
_ADMIN_LEVEL_BY_ROLE = {
    Role.ANYBODY: AdminLevel.NONE,
    Role.COORDINATORS: AdminLevel.OPERATOR,
    Role.OPERATORS: AdminLevel.OPERATOR,
    Role.ADMINISTRATORS: AdminLevel.ADMINISTRATOR,
    Role.DAEMONS: AdminLevel.SUPER_USER,
}
_ERRNO_BEFORE_24_11: dict[int, int] = {
    Errno.ESLURM_NO_REMOVE_DEFAULT_QOS: Errno.ESLURM_INVALID_QOS,
    Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT: Errno.ESLURM_ACCESS_DENIED,
}
"""The closest error codes that an older sacctmgr knows. When an addition fails, it prints only the code's text."""


def handle_request(message_type: int, record: Any, session: ClientSession) -> tuple[int, Any]:
    """Handle an accounting request and return the reply's `(message type, body)`, including for errors."""
    code = 0
    try:
        result = _dispatch(message_type, record, session)
    except PersistentRpcError as rejection:
        code, result = rejection.code, str(rejection)
    except HostlistError as error:
        code, result = Errno.ESLURM_INVALID_NODE_NAME, str(error)
    except AccountingUnavailableError as error:
        code, result = Errno.ESLURM_DB_CONNECTION, f"The accounting database cannot be used now: {error}"
    if session.version < Version.V24_11:
        code = _ERRNO_BEFORE_24_11.get(code, code)
    if isinstance(result, str | None):
        return MessageType.PERSIST_RC, wire.PersistReply(result, 0, code & 0xFFFFFFFF, message_type)
    return (
        (result.number, result.record)
        if isinstance(result, NestedMessage)
        else (REQUESTS[message_type].reply_type, result)
    )


def _dispatch(message_type: int, record: Any, session: ClientSession) -> Any:
    """Run an accounting request in the session's transaction, or commit or roll back on DBD_FINI."""
    if isinstance(record, wire.DbdFini):
        return session.commit() if record.commit else session.roll_back()
    if message_type not in REQUESTS:
        raise PersistentRpcError(
            Errno.ESLURM_NOT_SUPPORTED, f"FLURM does not support the accounting request {message_name(message_type)}"
        )
    result = session.execute(partial(_authorize_and_run, REQUESTS[message_type], record, session))
    if message_type == Dbd.DBD_ADD_TRES or session.is_controller:  # slurmctld never commits, even before registering
        session.commit()
    return result


def _authorize_and_run(request: RequestSpec, record: Any, session: ClientSession) -> Any:
    """Check the client's role and PrivateData, call the request's handler, and apply the rules of `fair_sharing`."""
    txn = session.txn
    is_limited = txn.admin_level < AdminLevel.OPERATOR
    is_coordinator = request.role is Role.COORDINATORS and txn.can_manage_any()
    if txn.admin_level < _ADMIN_LEVEL_BY_ROLE[request.role] and not is_coordinator:
        raise access_denied_error()
    if txn.is_hidden(request.private_data):
        raise PersistentRpcError(Errno.ESLURM_ACCESS_DENIED)
    before, result = txn.registry, request.handler(record, session)
    if session.backend.config.fair_sharing and txn.registry is not before:
        default_account.update_members(
            before, txn, may_remove=not is_limited and session.backend.moves_jobs_from_default
        )
        if is_limited:
            quota_guard.check_quotas_kept(before, txn.registry)
    return result
