"""Accounts, and their coordinators."""

from __future__ import annotations

from flurm.accounting.registry import associations, choosing
from flurm.accounting.registry.draft import Draft, among, denied, lines, listed, name_of, unchanged, words
from flurm.accounting.registry.shown import Shown
from flurm.core.records.case import lowered
from flurm.core.records.registry import ROOT, Account, Association, User
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AccountFlag
from protocol.errno import Errno

__all__ = ["add", "add_coordinators", "add_everywhere", "get", "modify", "remove", "remove_coordinators"]


def _chosen(cond: wire.DbAccountCond, draft: Draft) -> list[Account]:
    with_deleted = cond.with_deleted or cond.flags & AccountFlag.DELETED
    return [
        row
        for row in listed(draft.registry.accounts, with_deleted, cond.assoc_cond.acct_list)
        if among(row.description, cond.description_list) and among(row.organization, cond.organization_list)
    ]


def get(cond: wire.DbAccountCond, draft: Draft) -> wire.DbdAccounts:
    """DBD_GET_ACCOUNTS: under PrivateData=accounts those that he looks after."""
    if draft.hides("accounts") and not (draft.user and draft.user.coordinates):
        raise TurnedDown(Errno.ESLURM_ACCESS_DENIED)
    rows = [row for row in _chosen(cond, draft) if not draft.hides("accounts") or draft.looks_after(row.name)]
    places: dict[str | None, list[wire.DbAssocMembers]] = {}
    coordinators: dict[str | None, list[wire.DbCoord]] = {}
    if cond.with_assocs or cond.flags & AccountFlag.WASSOC:
        for each in choosing.seen(cond.assoc_cond, draft):
            places.setdefault(each.acct, []).append(each)
    if cond.with_coords or cond.flags & AccountFlag.WCOORD:
        shown = Shown(draft.registry)
        for user in _coordinators(rows, draft):
            for account in shown.coordinated(user):
                coordinators.setdefault(account.name, []).append(wire.DbCoord(user.name, account.direct))
    return wire.DbdAccounts(
        [
            wire.DbAccount(
                places.get(r.name), coordinators.get(r.name), r.description, int(r.deleted), r.name, r.organization
            )
            for r in rows
        ]
    )


def _coordinators(rows: list[Account], draft: Draft) -> list[User]:
    """Who looks after any of these, or one above them."""
    registry = draft.registry
    places = (registry.association(cluster, row.name) for cluster in registry.sites for row in rows)
    names = {row.name for row in rows} | {each.account for place in places for each in registry.lineage(place)}
    return listed({user.name: user for user in registry.users.values() for each in user.coordinates if each in names})


def _update(action: int, row: Account, record: wire.DbAccount, draft: Draft) -> None:
    if record.flags & AccountFlag.USER_COORD:
        raise TurnedDown(
            Errno.ESLURM_NOT_SUPPORTED, "FLURM does not support UsersAreCoords: add each coordinator explicitly"
        )
    texts = {"description": record.description, "organization": record.organization}
    unsaid = (None, "") if action == Dbd.DBD_ADD_ACCOUNTS else (None,)
    draft.change(
        action, row, **{field: getattr(row, field) if text in unsaid else text for field, text in texts.items()}
    )


def _add(name: str, parent: str, record: wire.DbAccount, draft: Draft) -> bool:
    row = Account(name, name, name if parent == ROOT else parent)
    if is_new := not draft.registry.has(row):
        _update(Dbd.DBD_ADD_ACCOUNTS, row, record, draft)
    elif not draft.looks_after(name):
        raise denied()
    return is_new


def add(request: wire.DbdAccounts, draft: Draft) -> None:
    """DBD_ADD_ACCOUNTS."""
    for record in request.items or ():
        _add(name_of(record.name), ROOT, record, draft)
        associations.add_all(wire.DbdAssocs(record.assoc_list), draft)


def add_everywhere(request: wire.DbdAddAccounts, draft: Draft) -> str:
    """DBD_ADD_ACCOUNTS_COND: each account on each cluster."""
    cond, record = request.cond, request.rec
    names, parent = [name_of(each) for each in cond.acct_list or ()], lowered(cond.assoc.parent_acct or ROOT)
    wanted = [Association(cluster, name) for cluster in associations.clusters_of(cond, draft) for name in names]
    new = [name for name in names if _add(name, parent, record, draft)]
    added = [row for row in wanted if associations.add(row, cond.assoc, draft)]
    if not added:
        raise unchanged("".join(f"Already existing account {r.account} on cluster {r.cluster}\n" for r in wanted))
    said = []
    if new:
        said += [" Adding Account(s)", *(f"  {name}" for name in new), " Settings"]
        said += [f"  Description     = {record.description or 'Account Name'}"]
        said += [f"  Organization    = {record.organization or 'Parent/Account Name'}"]
    return "\n".join([*said, " Associations =", *(f"  {associations.line(row)}" for row in added), ""])


def modify(request: wire.DbdModifyAccounts, draft: Draft) -> wire.DbdLines:
    """DBD_MODIFY_ACCOUNTS."""
    rows = _chosen(request.cond, draft)
    for row in rows:
        _update(Dbd.DBD_MODIFY_ACCOUNTS, row, request.rec, draft)
    return lines(row.name for row in rows)


def remove(cond: wire.DbAccountCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_ACCOUNTS, with all associations below them."""
    rows = {row.name: row for row in _chosen(cond, draft) if row.name != ROOT}
    tops = [each for each in listed(draft.registry.associations) if each.account in rows]
    if in_the_way := associations.take_out(choosing.below(draft.registry, tops), draft):
        return in_the_way
    for row in rows.values():
        draft.change(Dbd.DBD_REMOVE_ACCOUNTS, row, deleted=True)
    if rows:
        remove_coordinators(wire.DbdAccountCoords([*rows]), draft)
    return lines(rows)


def add_coordinators(request: wire.DbdAccountCoords, draft: Draft) -> None:
    """DBD_ADD_ACCOUNT_COORDS; `sacctmgr load` sends it before it adds the users and the accounts."""
    accounts, names = words(request.acct_list), words(request.cond.assoc_cond.user_list)
    if not all(map(draft.looks_after, accounts)):
        raise denied()
    for user in (draft.registry.users.get(name, User(name_of(name), deleted=True)) for name in names):
        draft.change(Dbd.DBD_ADD_ACCOUNT_COORDS, user, coordinates=tuple(sorted({*user.coordinates, *accounts})))


def remove_coordinators(request: wire.DbdAccountCoords, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_ACCOUNT_COORDS."""
    users = listed(draft.registry.users, names=request.cond.assoc_cond.user_list)
    accounts = set(words(request.acct_list))
    pairs = [(user.name, each) for user in users for each in user.coordinates if not accounts or each in accounts]
    if not all(draft.looks_after(account) for _, account in pairs):
        raise denied()
    for name, account in pairs:
        user = draft.registry.users[name]
        rest = tuple(each for each in user.coordinates if each != account)
        draft.change(Dbd.DBD_REMOVE_ACCOUNT_COORDS, user, coordinates=rest)
    return lines(f"U = {name:<9} A = {account:<10}" for name, account in pairs)
