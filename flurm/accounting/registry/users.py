"""Request handlers for users.

Users may choose their own defaults. Only administrators may set admin levels, or rename or remove a user who has one.
"""

from collections.abc import Iterable
from itertools import product

from msgspec.structs import replace

from flurm.accounting.registry import associations, filters, wckeys
from flurm.accounting.registry.transaction import (
    RegistryTransaction,
    access_denied_error,
    list_reply,
    no_change_error,
    validate_name,
)
from flurm.bridge.accounting.name_filters import NameList, list_rows, lowercase_names, matches_filter
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.core.outcome import AdminLevel
from flurm.core.records.registry import ADMIN_LEVELS, ROOT, Association, User, WcKey
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag
from protocol.errno import Errno


def _find_matching(cond: wire.DbUserCond, txn: RegistryTransaction, clusters: NameList = None) -> list[User]:
    """Return the users that match a filter, comparing defaults on `clusters` or on all clusters."""

    def has_matching_default(defaults: dict[str, str], allowed: NameList) -> bool:
        """Return whether a user's default account or wckey on any selected cluster is in `allowed`.

        `defaults` is keyed by cluster. An empty filter matches every user.
        """
        return not allowed or any(
            matches_filter(default, allowed)
            for cluster, default in defaults.items()
            if matches_filter(cluster, clusters)
        )

    return [
        row
        for row in txn.find_users(cond.assoc_cond.user_list, cond.with_deleted)
        if cond.admin_level in (0, row.admin_level)
        and has_matching_default(row.default_accounts, cond.def_acct_list)
        and has_matching_default(row.default_wckeys, cond.def_wckey_list)
    ]


def get(cond: wire.DbUserCond, txn: RegistryTransaction, client_cluster: str = "") -> wire.DbdUsers:
    """Handle DBD_GET_USERS. With PrivateData=users, return only the client's own user.

    A request for defaults only that names no cluster refers to `client_cluster`. A user's defaults come from the first
    selected cluster on which the user has an account.
    """
    view, assoc_cond = RegistryView(txn.registry), cond.assoc_cond
    only_defaults = AssocCondFlag.ONLY_DEFS in filters.condition_flags(assoc_cond)
    if only_defaults and client_cluster and not (cond.with_assocs or assoc_cond.cluster_list):
        assoc_cond = replace(assoc_cond, cluster_list=[client_cluster])
    rows = [
        row
        for row in _find_matching(cond, txn, assoc_cond.cluster_list)
        if not txn.is_hidden("users") or txn.is_caller(row.name)
    ]
    clusters = (
        (lowercase_names(assoc_cond.cluster_list) or [client_cluster]) if cond.with_assocs or only_defaults else []
    )
    records = {row.name: view.user(row, next((c for c in clusters if c in row.default_accounts), "")) for row in rows}
    if cond.with_assocs or only_defaults:
        with_deleted = assoc_cond.with_deleted or cond.with_deleted
        assocs = filters.visible_associations(replace(assoc_cond, with_deleted=with_deleted), txn)
        _attach_associations(records, assocs, with_list=bool(cond.with_assocs))
    if cond.with_wckeys or only_defaults:
        keys = wckeys.find_wckeys(wire.DbWckeyCond(assoc_cond.cluster_list, only_defs=only_defaults), txn)
        _attach_wckeys(records, map(view.wckey, keys))
    return wire.DbdUsers(list(records.values()))


def _attach_associations(
    records: dict[str, wire.DbUser], assocs: Iterable[wire.DbAssocMembers], *, with_list: bool
) -> None:
    """Fill in the users' missing default accounts and, with `with_list`, their association lists."""
    for assoc in assocs:
        if user := records.get(assoc.user or ""):
            user.assoc_list = [*(user.assoc_list or ()), assoc] if with_list else None
            user.default_acct = user.default_acct or (assoc.acct if assoc.is_def else None)


def _attach_wckeys(records: dict[str, wire.DbUser], keys: Iterable[wire.DbWckey]) -> None:
    """Fill in the users' wckey lists and missing default wckeys."""
    for key in keys:
        if user := records.get(key.user or ""):
            user.wckey_list = [*(user.wckey_list or ()), key]
            user.default_wckey = user.default_wckey or (key.name if key.is_def else None)


def _checked_admin_level(row: User, record: wire.DbUser, txn: RegistryTransaction) -> int:
    """Return the user's new admin level, rejecting a change unless the client is an administrator."""
    level = record.admin_level if record.admin_level in ADMIN_LEVELS else row.admin_level
    if level != row.admin_level and txn.admin_level < AdminLevel.ADMINISTRATOR:
        raise access_denied_error("You must be a super user to modify a users admin level")
    return level


def _add(name: str, record: wire.DbUser, txn: RegistryTransaction) -> bool:
    """Add a user. Return False if the user already exists."""
    if is_new := not txn.registry.has(User(name)):
        txn.ensure_user(name, _checked_admin_level(User(name), record, txn))
    return is_new


def add(request: wire.DbdUsers, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_USERS: add users with their associations and wckeys."""
    for record in request.items or ():
        name = txn.user_name(record.name)
        is_new = _add(name, record, txn)
        associations.add_all(wire.DbdAssocs(record.assoc_list), txn)
        wckeys.add_all(wire.DbdWckeys(record.wckey_list), txn)
        if is_new:
            _set_defaults(name, record, [], txn)


def add_on_clusters(request: wire.DbdAddUsers, txn: RegistryTransaction) -> str:
    """Handle DBD_ADD_USERS_COND: add each user to each selected account, cluster and wckey, and return a summary."""
    cond, record = request.cond, request.rec
    names = [*{validate_name(item): txn.user_name(item) for item in cond.user_list or ()}.values()]
    clusters = associations.target_clusters(cond, txn)
    parents = list(product(clusters, lowercase_names(cond.acct_list)))
    skipped = [f"No account {a} on cluster {c}, skipping." for c, a in parents if not txn.registry.association(c, a)]
    new = [name for name in names if _add(name, record, txn)]
    rows = _add_associations(request, parents, names, txn)
    keys = _add_wckeys(request, clusters, names, new, txn)
    if not rows and not keys:
        raise no_change_error("\n".join([*(skipped or [str(no_change_error())]), ""]))
    if not all(
        _set_defaults(name, record, clusters, txn) for name in names if name in new or _can_modify_user(name, txn)
    ):
        raise _invalid_default_error()
    output = _format_additions(record, new, rows, keys)
    return "\n".join([*output, *skipped, ""])


def _add_associations(
    request: wire.DbdAddUsers, parents: list[tuple[str, str]], names: list[str], txn: RegistryTransaction
) -> list[Association]:
    """Add the users below each `(cluster, account)` that exists, and return the new associations."""
    requested = product(parents, names, lowercase_names(request.cond.partition_list) or [""])
    rows = [
        Association(*parent, name, partition)
        for parent, name, partition in requested
        if txn.registry.association(*parent)
    ]
    return [row for row in rows if associations.add(row, request.cond.assoc, txn)]


def _add_wckeys(
    request: wire.DbdAddUsers, clusters: list[str], names: list[str], new_users: list[str], txn: RegistryTransaction
) -> list[WcKey]:
    """Give the users the requested wckeys on each cluster, and return the new wckeys."""
    cond, record = request.cond, request.rec
    keys = [WcKey(*item) for item in product(clusters, names, map(validate_name, cond.wckey_list or ()))]
    if record.default_wckey:  # a new user has no existing wckey to use as the default
        keys += [WcKey(*item, validate_name(record.default_wckey)) for item in product(clusters, new_users)]
    return [key for key in keys if wckeys.add(key, txn, is_default=False)]


def _format_additions(
    record: wire.DbUser, new_users: list[str], rows: list[Association], keys: list[WcKey]
) -> list[str]:
    """Return the lines that sacctmgr prints for added users, associations and wckeys."""
    settings = {
        "Default Account": record.default_acct, "Default WCKey": record.default_wckey,
        "Admin Level": ADMIN_LEVELS.get(record.admin_level),
    }  # fmt: skip
    output = [" Adding User(s)", *(f"  {name}" for name in new_users), " Settings"] if new_users else []
    output += [f"  {label:<15} = {value}" for label, value in settings.items() if value and new_users]
    output += [" Associations =", *(f"  {associations.format_association(row)}" for row in rows)] if rows else []
    output += [" Wckey(s)", *(f"  {wckeys.format_wckey(key)}" for key in keys)] if keys else []
    return output


def _can_modify_user(name: str, txn: RegistryTransaction) -> bool:
    """Return whether the client is an operator or is the named user."""
    return txn.admin_level >= AdminLevel.OPERATOR or txn.is_caller(name)


def _invalid_default_error() -> PersistentRpcError:
    """Return the error for a default account or wckey that the user does not have."""
    return PersistentRpcError(
        Errno.ESLURM_INVALID_ACCOUNT, "The default account or wckey must be one that the user already has"
    )


def _set_defaults(name: str, record: wire.DbUser, clusters: list[str], txn: RegistryTransaction) -> bool:
    """Set a user's default account and wckey on those `clusters` (all if empty) where the user has them.

    Return False if a requested default exists on none of them.
    """
    user, (account, key) = txn.registry.users[name], lowercase_names([record.default_acct, record.default_wckey])
    accounts = {
        cluster: account for cluster in clusters or txn.registry.sites if _has_association(name, account, cluster, txn)
    }
    keys = {cluster: key for cluster in clusters or txn.registry.sites if txn.registry.has(WcKey(cluster, name, key))}
    txn.put(user.with_(default_accounts=user.default_accounts | accounts, default_wckeys=user.default_wckeys | keys))
    return bool(accounts or not account) and bool(keys or not key)


def _has_association(name: str, account: str, cluster: str, txn: RegistryTransaction) -> bool:
    """Return whether the user has an association with the account on the cluster, even if only for a partition."""
    if txn.registry.association(cluster, account) is None:
        return False
    plain = txn.registry.association(cluster, account, name)
    return bool(
        plain or filters.find_associations(txn.registry, wire.DbAssocCond([account], [cluster], user_list=[name]))
    )


def modify(request: wire.DbdModifyUsers, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_MODIFY_USERS: change the matching users' defaults, admin level or name."""
    rows, record, cond = _find_matching(request.cond, txn), request.rec, request.cond
    if not (cond.assoc_cond.user_list or cond.admin_level or cond.def_acct_list or cond.def_wckey_list):
        raise no_change_error("Specify which users to modify: no condition, or only a cluster, would match all users")
    if txn.admin_level < AdminLevel.OPERATOR and (record.admin_level or record.name):
        raise access_denied_error("You can only change your own default account, default wckey nothing else")
    if record.name and len(rows) > 1:
        raise PersistentRpcError(Errno.ESLURM_ONE_CHANGE)
    for row in rows:
        if not _can_modify_user(row.name, txn):
            raise access_denied_error()
        if not _set_defaults(row.name, record, lowercase_names(cond.assoc_cond.cluster_list), txn):
            raise _invalid_default_error()
        updated = txn.registry.users[row.name]
        defaults = {"default_accounts": updated.default_accounts, "default_wckeys": updated.default_wckeys}
        txn.update_row(Dbd.DBD_MODIFY_USERS, row, admin_level=_checked_admin_level(row, record, txn), **defaults)
        if record.name and (new_name := txn.spell_new_user(record.name)) != row.name:
            _rename(txn.registry.users[row.name], new_name, txn)
    return list_reply(row.name for row in rows)


def _check_removable(row: User, txn: RegistryTransaction) -> None:
    """Reject removing or renaming root, or a privileged user unless the client is an administrator."""
    if row.name == ROOT:
        raise access_denied_error("The user root cannot be removed or renamed, because sacctmgr requires it")
    if row.admin_level > AdminLevel.NONE and txn.admin_level < AdminLevel.ADMINISTRATOR:
        raise access_denied_error()


def _rename(row: User, name: str, txn: RegistryTransaction) -> None:
    """Rename a user. The user's associations and wckeys keep their ids and therefore their history."""
    _check_removable(row, txn)
    if any(other.name != row.name for other in txn.find_users([name])):
        raise PersistentRpcError(Errno.ESLURM_BAD_NAME, f"User '{name}' already exists")
    owned: list[Association | WcKey] = [*txn.registry.associations.values(), *txn.registry.wckeys.values()]
    for owned_row in owned:
        if owned_row.user == row.name:
            txn.put(owned_row.with_(user=name), owned_row.with_(id=txn.allocate_id(owned_row.cluster), deleted=True))
    txn.put(User(row.name, deleted=True))
    txn.update_row(Dbd.DBD_MODIFY_USERS, row, name=name, uid=txn.uid_of(name))


def remove(cond: wire.DbUserCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_USERS: remove users with their associations and wckeys.

    Any coordinator may remove a user who has no associations left.
    """
    rows = {row.name: row for row in _find_matching(cond, txn)}
    for row in rows.values():
        _check_removable(row, txn)
        if not all(map(txn.can_manage, row.coordinates)):
            raise access_denied_error()
    assocs = list_rows({item.key: item for item in txn.registry.associations.values() if item.user in rows})
    if error_reply := associations.remove_rows(assocs, txn):
        return error_reply
    txn.put(*(item.with_(deleted=True) for item in txn.registry.wckeys.values() if item.user in rows))
    for row in rows.values():
        txn.update_row(Dbd.DBD_REMOVE_USERS, User(row.name, row.uid), deleted=True)
    return list_reply(rows)
