"""Request handlers for accounts and their coordinators."""

from flurm.accounting.registry import associations, filters
from flurm.accounting.registry.transaction import (
    RegistryTransaction,
    access_denied_error,
    list_reply,
    no_change_error,
    validate_name,
)
from flurm.bridge.accounting.name_filters import list_rows, lowercase_names, matches_filter
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT, Account, Association, User
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AccountFlag
from protocol.errno import Errno


def _find_matching(cond: wire.DbAccountCond, txn: RegistryTransaction) -> list[Account]:
    """Return the accounts that match a sacctmgr filter's names, descriptions and organizations."""
    with_deleted = cond.with_deleted or cond.flags & AccountFlag.DELETED
    return [
        row
        for row in list_rows(txn.registry.accounts, with_deleted, cond.assoc_cond.acct_list)
        if matches_filter(row.description, cond.description_list)
        and matches_filter(row.organization, cond.organization_list)
    ]


def get(cond: wire.DbAccountCond, txn: RegistryTransaction) -> wire.DbdAccounts:
    """Handle DBD_GET_ACCOUNTS. With PrivateData=accounts, return only those that the client coordinates."""
    if txn.is_hidden("accounts") and not (txn.user and txn.user.coordinates):
        raise PersistentRpcError(Errno.ESLURM_ACCESS_DENIED)
    rows = [row for row in _find_matching(cond, txn) if not txn.is_hidden("accounts") or txn.can_manage(row.name)]
    assocs: dict[str | None, list[wire.DbAssocMembers]] = {}
    coordinators: dict[str | None, list[wire.DbCoord]] = {}
    if cond.with_assocs or cond.flags & AccountFlag.WASSOC:
        for assoc in filters.visible_associations(cond.assoc_cond, txn):
            assocs.setdefault(assoc.acct, []).append(assoc)
    if cond.with_coords or cond.flags & AccountFlag.WCOORD:
        view = RegistryView(txn.registry)
        for user in _coordinators(rows, txn):
            for account in view.coordinated_accounts(user):
                coordinators.setdefault(account.name, []).append(wire.DbCoord(user.name, account.direct))
    return wire.DbdAccounts(
        [
            wire.DbAccount(
                assocs.get(r.name), coordinators.get(r.name), r.description, int(r.deleted), r.name, r.organization
            )
            for r in rows
        ]
    )


def _coordinators(rows: list[Account], txn: RegistryTransaction) -> list[User]:
    """Return the users who coordinate any of these accounts or their ancestors."""
    registry = txn.registry
    assocs = (registry.association(cluster, row.name) for cluster in registry.sites for row in rows)
    names = {row.name for row in rows} | {item.account for assoc in assocs for item in registry.lineage(assoc)}
    return list_rows(
        {user.name: user for user in registry.users.values() for item in user.coordinates if item in names}
    )


def _update(action: int, row: Account, record: wire.DbAccount, txn: RegistryTransaction) -> None:
    """Store an account with the description and organization given in `record`."""
    if record.flags & AccountFlag.USER_COORD:
        raise PersistentRpcError(
            Errno.ESLURM_NOT_SUPPORTED, "FLURM does not support UsersAreCoords: add each coordinator explicitly"
        )
    texts = {"description": record.description, "organization": record.organization}
    unset = (None, "") if action == Dbd.DBD_ADD_ACCOUNTS else (None,)
    txn.update_row(
        action, row, **{field: getattr(row, field) if text in unset else text for field, text in texts.items()}
    )


def _add(name: str, parent: str, record: wire.DbAccount, txn: RegistryTransaction) -> bool:
    """Add an account and return True, or return False if it already exists.

    The organization defaults to `parent`, or below root to `name`. Raises `PersistentRpcError` if the account exists
    and the client may not manage it.
    """
    row = Account(name, name, name if parent == ROOT else parent)
    if is_new := not txn.registry.has(row):
        _update(Dbd.DBD_ADD_ACCOUNTS, row, record, txn)
    elif not txn.can_manage(name):
        raise access_denied_error()
    return is_new


def add(request: wire.DbdAccounts, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_ACCOUNTS: add accounts and their associations."""
    for record in request.items or ():
        _add(validate_name(record.name), ROOT, record, txn)
        associations.add_all(wire.DbdAssocs(record.assoc_list), txn)


def add_on_clusters(request: wire.DbdAddAccounts, txn: RegistryTransaction) -> str:
    """Handle DBD_ADD_ACCOUNTS_COND: add each account on each selected cluster and return a summary."""
    cond, record = request.cond, request.rec
    names, parent = (
        [validate_name(account) for account in cond.acct_list or ()],
        ascii_lower(cond.assoc.parent_acct or ROOT),
    )
    requested = [Association(cluster, name) for cluster in associations.target_clusters(cond, txn) for name in names]
    new = [name for name in names if _add(name, parent, record, txn)]
    added = [row for row in requested if associations.add(row, cond.assoc, txn)]
    if not added:
        raise no_change_error(
            "".join(f"Already existing account {r.account} on cluster {r.cluster}\n" for r in requested)
        )
    output = []
    if new:
        output += [" Adding Account(s)", *(f"  {name}" for name in new), " Settings"]
        output += [f"  Description     = {record.description or 'Account Name'}"]
        output += [f"  Organization    = {record.organization or 'Parent/Account Name'}"]
    return "\n".join([*output, " Associations =", *(f"  {associations.format_association(row)}" for row in added), ""])


def modify(request: wire.DbdModifyAccounts, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_MODIFY_ACCOUNTS: update the matching accounts and return their names."""
    rows = _find_matching(request.cond, txn)
    for row in rows:
        _update(Dbd.DBD_MODIFY_ACCOUNTS, row, request.rec, txn)
    return list_reply(row.name for row in rows)


def remove(cond: wire.DbAccountCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_ACCOUNTS: remove the matching accounts and all associations below them."""
    rows = {row.name: row for row in _find_matching(cond, txn) if row.name != ROOT}
    roots = [assoc for assoc in list_rows(txn.registry.associations) if assoc.account in rows]
    if error_reply := associations.remove_rows(filters.with_descendants(txn.registry, roots), txn):
        return error_reply
    for row in rows.values():
        txn.update_row(Dbd.DBD_REMOVE_ACCOUNTS, row, deleted=True)
    if rows:
        remove_coordinators(wire.DbdAccountCoords([*rows]), txn)
    return list_reply(rows)


def add_coordinators(request: wire.DbdAccountCoords, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_ACCOUNT_COORDS. `sacctmgr load` sends it before adding the users and accounts."""
    accounts, names = lowercase_names(request.acct_list), map(txn.user_name, request.cond.assoc_cond.user_list or ())
    if not all(map(txn.can_manage, accounts)):
        raise access_denied_error()
    for user in (txn.registry.users.get(name, User(name, deleted=True)) for name in names):
        txn.update_row(Dbd.DBD_ADD_ACCOUNT_COORDS, user, coordinates=tuple(sorted({*user.coordinates, *accounts})))


def remove_coordinators(request: wire.DbdAccountCoords, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_ACCOUNT_COORDS and return the removed user and account pairs."""
    users = txn.find_users(request.cond.assoc_cond.user_list)
    accounts = set(lowercase_names(request.acct_list))
    pairs = [
        (user.name, coordinated)
        for user in users
        for coordinated in user.coordinates
        if not accounts or coordinated in accounts
    ]
    if not all(txn.can_manage(account) for _, account in pairs):
        raise access_denied_error()
    for name, account in pairs:
        user = txn.registry.users[name]
        remaining = tuple(coordinated for coordinated in user.coordinates if coordinated != account)
        txn.update_row(Dbd.DBD_REMOVE_ACCOUNT_COORDS, user, coordinates=remaining)
    return list_reply(f"U = {name:<9} A = {account:<10}" for name, account in pairs)
