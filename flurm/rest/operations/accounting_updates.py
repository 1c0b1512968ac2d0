"""The /slurmdb operations that modify the registry and job accounting records.

A POST creates missing records and updates existing ones in a single transaction.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from flurm.core.records.name_case import ascii_lower
from flurm.net.persistent import PersistentRpcError
from flurm.rest.calls import ApiCall, Operation, Result, with_defaults
from flurm.rest.codecs import TEXT, TEXTS
from flurm.rest.operations.accounting_queries import (
    ACCOUNTS,
    ASSOCIATIONS,
    CLUSTERS,
    CONFIG_ROWS,
    QOS,
    TRES,
    USERS,
    WCKEYS,
    EntityType,
)
from flurm.rest.record_codec import Deferred, RecordCodec, Row, no_effect
from flurm.rest.request_context import ApiError
from flurm.rest.responses import round_trip_codec
from flurm.rest.tables.common import parse_job_selector
from flurm.rest.tables.history import ACCOUNTING_JOB_UPDATE
from flurm.rest.tables.registry import BULK_ADD
from flurm.slurm import tres
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.errno import Errno, errno_text

_NAMED_TRES_TYPES = ("bb", "fs", "gres", "ic", "license")


def _send_change(call: ApiCall, msg_type: int, request: Any) -> Any:
    """Send a change to the accounting service and return the response, or None if nothing changed.

    Raises PersistentRpcError if the change is rejected.
    """
    try:
        response = call.accounting_rpc(msg_type, request)
    except PersistentRpcError as error:
        if error.code != Errno.SLURM_NO_CHANGE_IN_DATA:
            raise
        return None
    if isinstance(response, wire.DbdLines) and response.return_code:
        lines = (" ".join((line or "").split()) for line in response.items or ())
        raise PersistentRpcError(response.return_code, f"{errno_text(response.return_code)}: {'; '.join(lines)}")
    return response


def _commit(call: ApiCall) -> None:
    """Commit the call's accounting transaction."""
    call.accounting_rpc(Dbd.DBD_FINI, wire.DbdFini(commit=1))


def _exists(call: ApiCall, entity: EntityType, name: str | None) -> bool:
    """Return whether an accounting record with this name exists. Raises ApiError if the name is empty."""
    if not name:
        raise ApiError(f"expected a name for each of the {entity.key}", source=entity.key)
    return bool(call.fetch_records(entity.msg_type, entity.name_filter(name)))


def _upsert_account(call: ApiCall, account: wire.DbAccount) -> None:
    """Create or update an account, add its associations and set its coordinators."""
    bare = replace(account, assoc_list=None, coordinators=None)
    if _exists(call, ACCOUNTS, account.name):
        _send_change(call, Dbd.DBD_MODIFY_ACCOUNTS, wire.DbdModifyAccounts(ACCOUNTS.name_filter(account.name), bare))
    else:
        _send_change(call, Dbd.DBD_ADD_ACCOUNTS, wire.DbdAccounts([bare]))
    for assoc in account.assoc_list or ():
        _add_association(call, replace(assoc, acct=assoc.acct or account.name))
    for user in account.coordinators or ():
        _add_coordinator(call, account.name, user)
    if account.coordinators is not None:
        _remove_unlisted_coordinators(call, account)


def _remove_unlisted_coordinators(call: ApiCall, account: wire.DbAccount) -> None:
    """Remove the account's direct coordinators that the request does not list.

    An empty list only causes warnings, because a GET without `with_coords` returns one and may be sent back.
    """
    cond = ACCOUNTS.name_filter(account.name, ACCOUNTS.query.read({"with_coords": True}, call.context))
    listed = {ascii_lower(coord.name or "") for coord in account.coordinators or ()}
    current = (coord for record in call.fetch_records(ACCOUNTS.msg_type, cond) for coord in record.coordinators or ())
    for name in [coord.name for coord in current if coord.direct and ascii_lower(coord.name) not in listed]:
        if listed:
            _send_change(
                call, Dbd.DBD_REMOVE_ACCOUNT_COORDS, wire.DbdAccountCoords([account.name], USERS.name_filter(name))
            )
        else:
            call.context.warn(
                f"{name} remains a coordinator of {account.name}; use sacctmgr to remove an account's last coordinator",
                "coordinators",
            )


def _add_coordinator(call: ApiCall, account: str | None, user: wire.DbCoord) -> None:
    """Make the user a coordinator of the account, unless the role is only inherited."""
    if user.direct:
        _send_change(call, Dbd.DBD_ADD_ACCOUNT_COORDS, wire.DbdAccountCoords([account], USERS.name_filter(user.name)))


def _upsert_user(call: ApiCall, user: wire.DbUser) -> None:
    """Create, update or rename a user, and add its associations, wckeys and coordinator roles."""
    name = user.old_name or user.name
    if not _exists(call, USERS, name):
        if user.old_name:
            raise ApiError(f"there is no user {user.old_name[:64]!r} to rename", Errno.ESLURM_USER_ID_MISSING)
        _send_change(call, Dbd.DBD_ADD_USERS, wire.DbdUsers([wire.DbUser(name=name, admin_level=user.admin_level)]))
        if user.default_wckey:
            _add_wckey(call, wire.DbWckey(name=user.default_wckey, user=name))
    for assoc in user.assoc_list or ():
        _add_association(call, replace(assoc, user=assoc.user or name))
    for wckey in user.wckey_list or ():
        _add_wckey(call, replace(wckey, user=wckey.user or name))
    for account in user.coord_accts or ():
        _add_coordinator(call, account.name, wire.DbCoord(name, account.direct))
    if user.coord_accts is not None:
        _warn_unlisted_coordinator_roles(call, name, {ascii_lower(coord.name or "") for coord in user.coord_accts})
    update = replace(user, name=user.old_name and user.name, old_name=None, assoc_list=None, wckey_list=None)
    if user.default_acct and not call.fetch_records(ASSOCIATIONS.msg_type, wire.DbAssocCond(user_list=[name])):
        call.context.warn(
            f"user {name} has no association yet; the first association will set the default account", "default"
        )
        update.default_acct = None
    _send_change(call, Dbd.DBD_MODIFY_USERS, wire.DbdModifyUsers(USERS.name_filter(name), update))


def _warn_unlisted_coordinator_roles(call: ApiCall, name: str | None, listed: set[str]) -> None:
    """Warn that the user remains a coordinator of the accounts that are not in `listed`."""
    current = (
        coord
        for record in call.fetch_records(USERS.msg_type, USERS.name_filter(name))
        for coord in record.coord_accts or ()
    )
    for account in (coord.name for coord in current if coord.direct and coord.name not in listed):
        call.context.warn(
            f"{name} remains a coordinator of {account}; update the account's coordinators to remove the user",
            "coordinators",
        )


def _add_association(call: ApiCall, assoc: wire.DbAssocMembers) -> None:
    """Add an association without committing, by default to this cluster.

    Raises ApiError if it names no account.
    """
    if not assoc.acct:
        raise ApiError("expected an account for each association", source="associations")
    assoc.cluster = assoc.cluster or call.config.cluster_name
    _send_change(call, Dbd.DBD_ADD_ASSOCS, wire.DbdAssocs([assoc]))


def _upsert_association(call: ApiCall, assoc: wire.DbAssocMembers) -> None:
    """Update the association with the same cluster, account, user and partition, or else add it."""
    cond = wire.DbAssocCond(
        [assoc.acct], [assoc.cluster or call.config.cluster_name], partition_list=[assoc.partition or ""]
    )
    cond.user_list = [assoc.user or ""]
    if not assoc.acct or not call.fetch_records(ASSOCIATIONS.msg_type, cond):
        _add_association(call, assoc)
    else:
        _send_change(call, Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(cond, assoc))


def _upsert_qos(call: ApiCall, qos: wire.DbQos) -> None:
    """Create or update a QOS, identified by its name or else by its ID."""
    if qos.id not in (0, NO_VAL):
        name_for_id = call.context.qos.get(qos.id)
        if not (qos.name or name_for_id):
            raise ApiError(f"there is no QOS with the id {qos.id}", Errno.ESLURM_INVALID_QOS, "id")
        qos.name = qos.name or name_for_id
        if ascii_lower(qos.name or "") != name_for_id:
            call.context.warn(
                f"'id' has no effect: {qos.id} is not the id of QOS {qos.name!r:.66}, and the name takes precedence",
                "id",
            )
    if _exists(call, QOS, qos.name):
        _send_change(call, Dbd.DBD_MODIFY_QOS, wire.DbdModifyQos(QOS.name_filter(qos.name), replace(qos, name=None)))
    else:
        _send_change(call, Dbd.DBD_ADD_QOS, wire.DbdQosList([qos]))


def _add_wckey(call: ApiCall, wckey: wire.DbWckey) -> None:
    """Add a wckey without committing, by default to this cluster. An empty name only causes a warning."""
    if wckey.name == "":  # slurmdbd lists an empty wckey for each user that ran a job without one.
        call.context.warn(f"ignoring a wckey without a name for user {(wckey.user or '')[:64]!r}", "wckeys")
        return
    _send_change(
        call, Dbd.DBD_ADD_WCKEYS, wire.DbdWckeys([replace(wckey, cluster=wckey.cluster or call.config.cluster_name)])
    )


def _add_cluster(call: ApiCall, cluster: wire.DbCluster) -> None:
    """Add a cluster to the accounting database without committing."""
    _send_change(call, Dbd.DBD_ADD_CLUSTERS, wire.DbdClusters([cluster]))


def _add_missing_tres(call: ApiCall, records: list[wire.DbTresNoalloc]) -> None:
    """Add the TRES that do not exist yet. This commits immediately, and a TRES can never be removed."""
    known = {(record.type, record.name or "") for record in call.context.tres.values()}
    new = [replace(record, count=0) for record in records if (record.type, record.name or "") not in known]
    for name in (tres.format_name(record.type or "", record.name) for record in new):
        if not re.match(f"({'|'.join(_NAMED_TRES_TYPES)})/.", name, re.IGNORECASE):
            raise ApiError(
                f"invalid TRES {name[:64]!r}: a new TRES needs a name and one of the types "
                f"{', '.join(_NAMED_TRES_TYPES)}"
            )
    if new:
        _send_change(call, Dbd.DBD_ADD_TRES, wire.DbdTres(new))


def _post_operation(entity: EntityType, upsert: Callable[[ApiCall, Any], None]) -> Operation:
    """Build the REST POST endpoint that creates or updates a list of accounting records of one type."""

    def handle(call: ApiCall) -> None:
        """Create or update each record in the request body, then commit."""
        if not (records := getattr(call.body, entity.key)):
            raise ApiError(f"expected a list of {entity.key}", source=entity.key)
        for record in records:
            upsert(call, record)
        _commit(call)

    name = entity.key.lower()
    return Operation(
        f"POST {name}/", f"post_{name}", f"Create or update {entity.key}", handle, body=_list_body_codec(entity)
    )


def _list_body_codec(entity: EntityType) -> RecordCodec:
    """Return the JSON codec of a REST request body that lists accounting records of one type."""
    return round_trip_codec(f"{entity.key.lower()}_req", entity.rows)


def _post_tres(call: ApiCall) -> None:
    """Add the request body's TRES that do not exist yet. Raises ApiError if it lists none."""
    if not call.body.TRES:
        raise ApiError("expected a list of TRES", source="TRES")
    _add_missing_tres(call, call.body.TRES)


def _import_config(call: ApiCall) -> None:
    """Import clusters, TRES, QOS, accounts, users, associations and wckeys in dependency order.

    Each list is parsed only after the QOS and TRES that it references exist.
    """

    def read_list(key: str) -> list[Any]:
        """Parse one list of the request body, with freshly fetched QOS and TRES names."""
        call.context.clear_name_cache()
        return list(getattr(_CONFIG_BODY.read({key: getattr(call.body, key)}, call.context), key))

    def upsert_all(upsert: Callable[[ApiCall, Any], None], records: Iterable[Any]) -> None:
        """Create or update each accounting record with `upsert`, without committing."""
        for record in records:
            upsert(call, record)

    if not any(vars(call.body).values()):
        raise ApiError(f"expected one of the lists {', '.join(vars(call.body))}")
    accounts, users, clusters, wckeys = map(read_list, ("accounts", "users", "clusters", "wckeys"))
    _add_missing_tres(call, read_list("tres"))
    upsert_all(_add_cluster, clusters)
    qos_names = (
        [record.get("name") for record in call.body.qos if isinstance(record, dict)]
        if type(call.body.qos) is list
        else []
    )
    upsert_all(_upsert_qos, (wire.DbQos(name=name) for name in qos_names if name and isinstance(name, str)))
    upsert_all(_upsert_qos, read_list("qos"))
    upsert_all(_upsert_account, (replace(record, assoc_list=None, coordinators=None) for record in accounts))
    upsert_all(_upsert_user, (wire.DbUser(name=record.name) for record in users if not record.old_name))
    upsert_all(_upsert_association, read_list("associations"))
    upsert_all(_upsert_account, accounts)
    upsert_all(_upsert_user, users)
    upsert_all(_add_wckey, wckeys)
    _commit(call)


def _modify_job_records(call: ApiCall, names: list[str], update: wire.DbJob) -> Result:
    """Apply an update to the accounting records of the named jobs, then commit."""
    try:
        jobs = [parse_job_selector(name) for name in names]
    except ValueError as error:
        raise ApiError(f"job_id: {error}", source="job_id") from None
    cond = wire.DbJobCond(cluster_list=[call.config.cluster_name], step_list=jobs, flags=JobCondFlag.NO_DEFAULT_USAGE)
    cond.db_flags = DbJobFlag.NOTSET
    response = call.accounting_rpc(Dbd.DBD_MODIFY_JOB, wire.DbdModifyJob(cond, update))
    _commit(call)
    return {"results": response.items}


def _post_job(call: ApiCall) -> Result:
    """Update the accounting record of the job in the path."""
    return _modify_job_records(call, [call.name], call.body)


def _post_jobs(call: ApiCall) -> Result:
    """Update the accounting records of the jobs in the request body."""
    if not call.body.job_id_list or call.body.job_rec is None:
        raise ApiError("expected job_id_list and job_rec")
    return _modify_job_records(call, call.body.job_id_list, call.body.job_rec)


def _require_accounts(call: ApiCall, names: Iterable[str]) -> None:
    """Raise ApiError if an account does not exist, which the accounting service would silently skip."""
    for name in names:
        if not _exists(call, ACCOUNTS, name):
            raise ApiError(f"there is no account {name[:64]!r}", Errno.ESLURM_INVALID_ACCOUNT, "association_condition")


def _bulk_add_handler(msg_type: int, key: str) -> Callable[[ApiCall], Result]:
    """Return the handler that adds accounts or users, depending on `key`, together with associations."""

    def handle(call: ApiCall) -> Result:
        """Add the accounts or users in the body's association condition, then commit."""
        if not (call.body.cond.acct_list if key == "accounts" else call.body.cond.user_list):
            raise ApiError(f"expected {key} in association_condition", source="association_condition")
        if key == "users":
            _require_accounts(call, call.body.cond.acct_list or ())
        if (response := _send_change(call, msg_type, call.body)) is None:
            call.context.warn("nothing was added")
        _commit(call)
        return {f"added_{key}": response and response.comment}

    return handle


def _delete_records(call: ApiCall, msg_type: int, cond: Any) -> Result:
    """Delete the matching accounting records, commit, and return their names. Warn if none match."""
    response = _send_change(call, msg_type, cond)
    if not (names := getattr(response, "items", None)):
        call.context.warn("no matching records to delete")
    _commit(call)
    return {"removed": names}


def _delete_operation(route: str, name: str, entity: EntityType, msg_type: int, key: str = "") -> Operation:
    """Build the REST DELETE endpoint for one accounting record.

    `key` is the response key for the deleted names, if any.
    """

    def handle(call: ApiCall) -> Result:
        """Delete the accounting record named in the URL path, then commit."""
        return _delete_records(call, msg_type, entity.name_filter(entity.name_from_path(call)))

    response = (Row(key, TEXTS, "removed"),) if key else ()
    return Operation(
        f"DELETE {route}", f"delete_{name}", f"Delete one {entity.key.removesuffix('s')}", handle, response
    )


def _delete_associations(call: ApiCall) -> Result:
    """Delete the associations that match the query. A filter is required."""
    cond = call.query
    if not (
        cond.acct_list or cond.user_list or cond.id_list or cond.parent_acct_list or any(cond.partition_list or ())
    ):
        raise ApiError(
            "specify account, user, id, partition or parent_account; a request without a filter would "
            "delete all associations"
        )
    return _delete_records(call, Dbd.DBD_REMOVE_ASSOCS, cond)


def _delete_association(call: ApiCall) -> Result:
    """Delete the association that matches the query. Raises ApiError if several match."""
    if (count := len(call.fetch_records(ASSOCIATIONS.msg_type, call.query))) > 1:
        raise ApiError(
            f"the filter matches {count} associations; it must match exactly one", Errno.ESLURM_DATA_AMBIGUOUS_MODIFY
        )
    return _delete_associations(call)


_REGISTRY_ROWS = [row for row in CONFIG_ROWS if row.key != "instances"]
_CONFIG_BODY = round_trip_codec("config_req", _REGISTRY_ROWS)
_INSTANCES = no_effect(CONFIG_ROWS[-1], "FLURM does not store a separate list of cloud instances")
_DEFERRED_CONFIG_BODY = round_trip_codec(
    "config_req", [row._replace(codec=Deferred(row.codec)) for row in _REGISTRY_ROWS], _INSTANCES
)
_JOB_RESULTS = (Row("results", TEXTS),)
_JOBS_UPDATE = RecordCodec(
    "job_modify_req",
    Row("job_id_list", TEXTS),
    Row("job_rec", ACCOUNTING_JOB_UPDATE),
    factory=with_defaults(job_id_list=[], job_rec=None),
)
_REMOVED_ASSOCIATIONS = (Row("removed_associations", TEXTS, "removed"),)
OPERATIONS = (
    _post_operation(ACCOUNTS, _upsert_account),
    _post_operation(USERS, _upsert_user),
    _post_operation(ASSOCIATIONS, _upsert_association),
    _post_operation(QOS, _upsert_qos),
    _post_operation(WCKEYS, _add_wckey),
    _post_operation(CLUSTERS, _add_cluster),
    Operation("POST tres/", "post_tres", "Add trackable resources (TRES)", _post_tres, body=_list_body_codec(TRES)),
    Operation("POST config", "post_config", (
"Create or update clusters, accounts, "
"users, associations and QOS"
), _import_config, body=_DEFERRED_CONFIG_BODY),
    Operation("POST job/{job_id}", "post_job", "Update a job's accounting record", _post_job, _JOB_RESULTS,
        body=ACCOUNTING_JOB_UPDATE, since=44),
    Operation("POST jobs/", "post_jobs", "Update job accounting records", _post_jobs, _JOB_RESULTS,
        body=_JOBS_UPDATE, since=44),
    Operation("POST accounts_association/", "post_accounts_association", "Add accounts with associations",
        _bulk_add_handler(Dbd.DBD_ADD_ACCOUNTS_COND, "accounts"), (Row("added_accounts", TEXT),),
        body=BULK_ADD["accounts"]),
    Operation("POST users_association/", "post_users_association", "Add users with associations",
        _bulk_add_handler(Dbd.DBD_ADD_USERS_COND, "users"), (Row("added_users", TEXT),), body=BULK_ADD["users"]),
    _delete_operation("account/{account_name}", "account", ACCOUNTS, Dbd.DBD_REMOVE_ACCOUNTS, "removed_accounts"),
    _delete_operation("user/{name}", "user", USERS, Dbd.DBD_REMOVE_USERS),
    _delete_operation("qos/{qos}", "single_qos", QOS, Dbd.DBD_REMOVE_QOS, "removed_qos"),
    _delete_operation("wckey/{id}", "wckey", WCKEYS, Dbd.DBD_REMOVE_WCKEYS, "deleted_wckeys"),
    _delete_operation("cluster/{cluster_name}", "cluster", CLUSTERS, Dbd.DBD_REMOVE_CLUSTERS, "deleted_clusters"),
    Operation("DELETE associations/", "delete_associations", "Delete the associations that match a filter",
        _delete_associations, _REMOVED_ASSOCIATIONS, ASSOCIATIONS.query),
    Operation("DELETE association/", "delete_association", "Delete one association",
        _delete_association, _REMOVED_ASSOCIATIONS, ASSOCIATIONS.query),
)  # fmt: skip
