"""Changes of the registry and the history.

A POST adds what is not there and changes what is; all of it is done, or nothing.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from flurm.accounting import tres
from flurm.core.records.case import lowered
from flurm.net.persistent import TurnedDown
from flurm.rest.answers import sent_back
from flurm.rest.calls import Call, Operation, Result, with_defaults
from flurm.rest.kinds import TEXT, TEXTS
from flurm.rest.operations.accounts import (
    ACCOUNTS,
    ASSOCIATIONS,
    CLUSTERS,
    EVERYTHING,
    QOS,
    TRES,
    USERS,
    WCKEYS,
    Things,
)
from flurm.rest.scene import Failure
from flurm.rest.shapes import Row, Shape, Unread, unheeded
from flurm.rest.tables.common import job_named
from flurm.rest.tables.history import AMENDMENT
from flurm.rest.tables.registry import ADDED
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.errno import Errno, errno_text

__all__ = ["OPERATIONS"]

_NAMED_TRES = ("bb", "fs", "gres", "ic", "license")


def _change(call: Call, number: int, request: Any) -> Any:
    """The keeper's answer; None where there was nothing to change. Raises TurnedDown."""
    try:
        answer = call.ask_keeper(number, request)
    except TurnedDown as refusal:
        if refusal.number != Errno.SLURM_NO_CHANGE_IN_DATA:
            raise
        return None
    if isinstance(answer, wire.DbdLines) and answer.return_code:
        lines = (" ".join((each or "").split()) for each in answer.items or ())
        raise TurnedDown(answer.return_code, f"{errno_text(answer.return_code)}: {'; '.join(lines)}")
    return answer


def _commit(call: Call) -> None:
    call.ask_keeper(Dbd.DBD_FINI, wire.DbdFini(commit=1))


def _is_there(call: Call, things: Things, name: str | None) -> bool:
    if not name:
        raise Failure(f"expected a name for each of the {things.key}", source=things.key)
    return bool(call.listed(things.question, things.named(name)))


def _put_account(call: Call, account: wire.DbAccount) -> None:
    bare = replace(account, assoc_list=None, coordinators=None)
    if _is_there(call, ACCOUNTS, account.name):
        _change(call, Dbd.DBD_MODIFY_ACCOUNTS, wire.DbdModifyAccounts(ACCOUNTS.named(account.name), bare))
    else:
        _change(call, Dbd.DBD_ADD_ACCOUNTS, wire.DbdAccounts([bare]))
    for each in account.assoc_list or ():
        _add_association(call, replace(each, acct=each.acct or account.name))
    for user in account.coordinators or ():
        _add_coordinator(call, account.name, user)
    if account.coordinators is not None:
        _remove_other_coordinators(call, account)


def _remove_other_coordinators(call: Call, account: wire.DbAccount) -> None:
    """An empty list removes nobody: a GET without `with_coords` gives one, and may be sent back."""
    cond = ACCOUNTS.named(account.name, ACCOUNTS.query.read({"with_coords": True}, call.scene))
    named = {lowered(each.name or "") for each in account.coordinators or ()}
    there = (each for found in call.listed(ACCOUNTS.question, cond) for each in found.coordinators or ())
    for name in [each.name for each in there if each.direct and lowered(each.name) not in named]:
        if named:
            _change(call, Dbd.DBD_REMOVE_ACCOUNT_COORDS, wire.DbdAccountCoords([account.name], USERS.named(name)))
        else:
            call.scene.warn(
                f"{name} remains a coordinator of {account.name}; use sacctmgr to remove an account's last coordinator",
                "coordinators",
            )


def _add_coordinator(call: Call, account: str | None, user: wire.DbCoord) -> None:
    if user.direct:
        _change(call, Dbd.DBD_ADD_ACCOUNT_COORDS, wire.DbdAccountCoords([account], USERS.named(user.name)))


def _put_user(call: Call, user: wire.DbUser) -> None:
    name = user.old_name or user.name
    if not _is_there(call, USERS, name):
        if user.old_name:
            raise Failure(f"there is no user {user.old_name[:64]!r} to rename", Errno.ESLURM_USER_ID_MISSING)
        _change(call, Dbd.DBD_ADD_USERS, wire.DbdUsers([wire.DbUser(name=name, admin_level=user.admin_level)]))
        if user.default_wckey:
            _put_wckey(call, wire.DbWckey(name=user.default_wckey, user=name))
    for place in user.assoc_list or ():
        _add_association(call, replace(place, user=place.user or name))
    for key in user.wckey_list or ():
        _put_wckey(call, replace(key, user=key.user or name))
    for account in user.coord_accts or ():
        _add_coordinator(call, account.name, wire.DbCoord(name, account.direct))
    if user.coord_accts is not None:
        _tell_other_accounts(call, name, {lowered(each.name or "") for each in user.coord_accts})
    changed = replace(user, name=user.old_name and user.name, old_name=None, assoc_list=None, wckey_list=None)
    if user.default_acct and not call.listed(ASSOCIATIONS.question, wire.DbAssocCond(user_list=[name])):
        call.scene.warn(
            f"user {name} has no association yet; the first association will set the default account", "default"
        )
        changed.default_acct = None
    _change(call, Dbd.DBD_MODIFY_USERS, wire.DbdModifyUsers(USERS.named(name), changed))


def _tell_other_accounts(call: Call, name: str | None, named: set[str]) -> None:
    """Those that a user coordinates beside the named ones."""
    there = (each for found in call.listed(USERS.question, USERS.named(name)) for each in found.coord_accts or ())
    for account in (each.name for each in there if each.direct and each.name not in named):
        call.scene.warn(
            f"{name} remains a coordinator of {account}; update the account's coordinators to remove the user",
            "coordinators",
        )


def _add_association(call: Call, place: wire.DbAssocMembers) -> None:
    if not place.acct:
        raise Failure("expected an account for each association", source="associations")
    place.cluster = place.cluster or call.config.cluster_name
    _change(call, Dbd.DBD_ADD_ASSOCS, wire.DbdAssocs([place]))


def _put_association(call: Call, place: wire.DbAssocMembers) -> None:
    cond = wire.DbAssocCond(
        [place.acct], [place.cluster or call.config.cluster_name], partition_list=[place.partition or ""]
    )
    cond.user_list = [place.user or ""]
    if not place.acct or not call.listed(ASSOCIATIONS.question, cond):
        _add_association(call, place)
    else:
        _change(call, Dbd.DBD_MODIFY_ASSOCS, wire.DbdModifyAssocs(cond, place))


def _put_qos(call: Call, qos: wire.DbQos) -> None:
    if qos.id not in (0, NO_VAL):
        owner = call.scene.qos.get(qos.id)
        if not (qos.name or owner):
            raise Failure(f"there is no QOS with the id {qos.id}", Errno.ESLURM_INVALID_QOS, "id")
        qos.name = qos.name or owner
        if lowered(qos.name or "") != owner:
            call.scene.warn(
                f"'id' has no effect: {qos.id} is not the id of QOS {qos.name!r:.66}, and the name takes precedence",
                "id",
            )
    if _is_there(call, QOS, qos.name):
        _change(call, Dbd.DBD_MODIFY_QOS, wire.DbdModifyQos(QOS.named(qos.name), replace(qos, name=None)))
    else:
        _change(call, Dbd.DBD_ADD_QOS, wire.DbdQosList([qos]))


def _put_wckey(call: Call, key: wire.DbWckey) -> None:
    if key.name == "":  # slurmdbd lists one for each user who has run a job without a key
        call.scene.warn(f"ignoring a wckey without a name for user {(key.user or '')[:64]!r}", "wckeys")
        return
    _change(call, Dbd.DBD_ADD_WCKEYS, wire.DbdWckeys([replace(key, cluster=key.cluster or call.config.cluster_name)]))


def _put_cluster(call: Call, cluster: wire.DbCluster) -> None:
    _change(call, Dbd.DBD_ADD_CLUSTERS, wire.DbdClusters([cluster]))


def _put_tres(call: Call, kinds: list[wire.DbTresNoalloc]) -> None:
    """The keeper makes this final at once, and none is ever removed."""
    known = {(each.type, each.name or "") for each in call.scene.tres.values()}
    new = [replace(each, count=0) for each in kinds if (each.type, each.name or "") not in known]
    for name in (tres.name(each.type or "", each.name) for each in new):
        if not re.match(f"({'|'.join(_NAMED_TRES)})/.", name, re.IGNORECASE):
            raise Failure(
                f"invalid TRES {name[:64]!r}: a new TRES needs a name and one of the types {', '.join(_NAMED_TRES)}"
            )
    if new:
        _change(call, Dbd.DBD_ADD_TRES, wire.DbdTres(new))


def _put_all(things: Things, put: Callable[[Call, Any], None]) -> Operation:
    def function(call: Call) -> None:
        if not (records := getattr(call.body, things.key)):
            raise Failure(f"expected a list of {things.key}", source=things.key)
        for each in records:
            put(call, each)
        _commit(call)

    name = things.key.lower()
    return Operation(
        f"POST {name}/", f"post_{name}", f"Create or update {things.key}", function, body=_sent_back(things)
    )


def _sent_back(things: Things) -> Shape:
    return sent_back(f"{things.key.lower()}_req", things.rows)


def _add_tres(call: Call) -> None:
    if not call.body.TRES:
        raise Failure("expected a list of TRES", source="TRES")
    _put_tres(call, call.body.TRES)


def _put_everything(call: Call) -> None:
    """What is named is made before what names it, and a list is read once the QOS and TRES in it are there."""

    def read(key: str) -> list[Any]:
        call.scene.forget_names()
        return list(getattr(_LISTS.read({key: getattr(call.body, key)}, call.scene), key))

    def put(function: Callable[[Call, Any], None], records: Iterable[Any]) -> None:
        for each in records:
            function(call, each)

    if not any(vars(call.body).values()):
        raise Failure(f"expected one of the lists {', '.join(vars(call.body))}")
    accounts, users, clusters, wckeys = map(read, ("accounts", "users", "clusters", "wckeys"))
    _put_tres(call, read("tres"))
    put(_put_cluster, clusters)
    named = (
        [each.get("name") for each in call.body.qos if isinstance(each, dict)] if type(call.body.qos) is list else []
    )
    put(_put_qos, (wire.DbQos(name=name) for name in named if name and isinstance(name, str)))
    put(_put_qos, read("qos"))
    put(_put_account, (replace(each, assoc_list=None, coordinators=None) for each in accounts))
    put(_put_user, (wire.DbUser(name=each.name) for each in users if not each.old_name))
    put(_put_association, read("associations"))
    put(_put_account, accounts)
    put(_put_user, users)
    put(_put_wckey, wckeys)
    _commit(call)


def _amend(call: Call, names: list[str], changed: wire.DbJob) -> Result:
    try:
        jobs = [job_named(name) for name in names]
    except ValueError as error:
        raise Failure(f"job_id: {error}", source="job_id") from None
    cond = wire.DbJobCond(cluster_list=[call.config.cluster_name], step_list=jobs, flags=JobCondFlag.NO_DEFAULT_USAGE)
    cond.db_flags = DbJobFlag.NOTSET
    answer = call.ask_keeper(Dbd.DBD_MODIFY_JOB, wire.DbdModifyJob(cond, changed))
    _commit(call)
    return {"results": answer.items}


def _amend_one(call: Call) -> Result:
    return _amend(call, [call.name], call.body)


def _amend_many(call: Call) -> Result:
    if not call.body.job_id_list or call.body.job_rec is None:
        raise Failure("expected job_id_list and job_rec")
    return _amend(call, call.body.job_id_list, call.body.job_rec)


def _check_accounts(call: Call, names: Iterable[str]) -> None:
    """The keeper passes over one that there is not."""
    for name in names:
        if not _is_there(call, ACCOUNTS, name):
            raise Failure(f"there is no account {name[:64]!r}", Errno.ESLURM_INVALID_ACCOUNT, "association_condition")


def _add_everywhere(number: int, key: str) -> Callable[[Call], Result]:
    def function(call: Call) -> Result:
        if not (call.body.cond.acct_list if key == "accounts" else call.body.cond.user_list):
            raise Failure(f"expected {key} in association_condition", source="association_condition")
        if key == "users":
            _check_accounts(call, call.body.cond.acct_list or ())
        if (answer := _change(call, number, call.body)) is None:
            call.scene.warn("nothing was added")
        _commit(call)
        return {f"added_{key}": answer and answer.comment}

    return function


def _removed(call: Call, number: int, cond: Any) -> Result:
    answer = _change(call, number, cond)
    if not (names := getattr(answer, "items", None)):
        call.scene.warn("no matching records to delete")
    _commit(call)
    return {"removed": names}


def _removal(route: str, name: str, things: Things, number: int, key: str = "") -> Operation:
    def function(call: Call) -> Result:
        return _removed(call, number, things.named(things.in_path(call)))

    answer = (Row(key, TEXTS, "removed"),) if key else ()
    return Operation(
        f"DELETE {route}", f"delete_{name}", f"Delete one {things.key.removesuffix('s')}", function, answer
    )


def _remove_associations(call: Call) -> Result:
    cond = call.query
    if not (
        cond.acct_list or cond.user_list or cond.id_list or cond.parent_acct_list or any(cond.partition_list or ())
    ):
        raise Failure(
            "specify account, user, id, partition or parent_account; a request without a filter would "
            "delete all associations"
        )
    return _removed(call, Dbd.DBD_REMOVE_ASSOCS, cond)


def _remove_association(call: Call) -> Result:
    if (count := len(call.listed(ASSOCIATIONS.question, call.query))) > 1:
        raise Failure(
            f"the filter matches {count} associations; it must match exactly one", Errno.ESLURM_DATA_AMBIGUOUS_MODIFY
        )
    return _remove_associations(call)


_REGISTRY = [row for row in EVERYTHING if row.key != "instances"]
_LISTS = sent_back("config_req", _REGISTRY)
_INSTANCES = unheeded(EVERYTHING[-1], "FLURM does not store a separate list of cloud instances")
_UNREAD = sent_back("config_req", [row._replace(kind=Unread(row.kind)) for row in _REGISTRY], _INSTANCES)
_AMENDED = (Row("results", TEXTS),)
_AMENDMENTS = Shape(
    "job_modify_req",
    Row("job_id_list", TEXTS),
    Row("job_rec", AMENDMENT),
    make=with_defaults(job_id_list=[], job_rec=None),
)
_PLACES = (Row("removed_associations", TEXTS, "removed"),)
OPERATIONS = (
    _put_all(ACCOUNTS, _put_account),
    _put_all(USERS, _put_user),
    _put_all(ASSOCIATIONS, _put_association),
    _put_all(QOS, _put_qos),
    _put_all(WCKEYS, _put_wckey),
    _put_all(CLUSTERS, _put_cluster),
    Operation("POST tres/", "post_tres", "Add trackable resources (TRES)", _add_tres, body=_sent_back(TRES)),
    Operation("POST config", "post_config", (
"Create or update clusters, accounts, "
"users, associations and QOS"
), _put_everything, body=_UNREAD),
    Operation("POST job/{job_id}", "post_job", "Update a job's accounting record", _amend_one, _AMENDED,
        body=AMENDMENT, since=44),
    Operation("POST jobs/", "post_jobs", "Update job accounting records", _amend_many, _AMENDED,
        body=_AMENDMENTS, since=44),
    Operation("POST accounts_association/", "post_accounts_association", "Add accounts with associations",
        _add_everywhere(Dbd.DBD_ADD_ACCOUNTS_COND, "accounts"), (Row("added_accounts", TEXT),), body=ADDED["accounts"]),
    Operation("POST users_association/", "post_users_association", "Add users with associations",
        _add_everywhere(Dbd.DBD_ADD_USERS_COND, "users"), (Row("added_users", TEXT),), body=ADDED["users"]),
    _removal("account/{account_name}", "account", ACCOUNTS, Dbd.DBD_REMOVE_ACCOUNTS, "removed_accounts"),
    _removal("user/{name}", "user", USERS, Dbd.DBD_REMOVE_USERS),
    _removal("qos/{qos}", "single_qos", QOS, Dbd.DBD_REMOVE_QOS, "removed_qos"),
    _removal("wckey/{id}", "wckey", WCKEYS, Dbd.DBD_REMOVE_WCKEYS, "deleted_wckeys"),
    _removal("cluster/{cluster_name}", "cluster", CLUSTERS, Dbd.DBD_REMOVE_CLUSTERS, "deleted_clusters"),
    Operation("DELETE associations/", "delete_associations", "Delete the associations that match a filter",
        _remove_associations, _PLACES, ASSOCIATIONS.query),
    Operation("DELETE association/", "delete_association", "Delete one association",
        _remove_association, _PLACES, ASSOCIATIONS.query),
)  # fmt: skip
