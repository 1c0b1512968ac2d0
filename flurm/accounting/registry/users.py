"""Users. Everybody may choose his own defaults; only administrators give levels, or touch who has one."""

from __future__ import annotations

from itertools import product

from msgspec.structs import replace

from flurm.accounting.registry import associations, choosing, wckeys
from flurm.accounting.registry.draft import Draft, Words, among, denied, lines, listed, name_of, unchanged, words
from flurm.accounting.registry.shown import Shown
from flurm.core.outcome import AdminLevel
from flurm.core.records.registry import LEVELS, ROOT, Association, User, WcKey
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag
from protocol.errno import Errno

__all__ = ["add", "add_everywhere", "get", "modify", "remove"]


def _chosen(cond: wire.DbUserCond, draft: Draft, clusters: Words = None) -> list[User]:
    """Defaults count on these clusters, or on all."""

    def has(defaults: dict[str, str], wanted: Words) -> bool:
        return not wanted or any(among(each, wanted) for where, each in defaults.items() if among(where, clusters))

    return [
        row
        for row in listed(draft.registry.users, cond.with_deleted, cond.assoc_cond.user_list)
        if cond.admin_level in (0, row.admin_level)
        and has(row.default_accounts, cond.def_acct_list)
        and has(row.default_wckeys, cond.def_wckey_list)
    ]


def get(cond: wire.DbUserCond, draft: Draft, here: str = "") -> wire.DbdUsers:
    """DBD_GET_USERS: under PrivateData=users himself alone. Who asks for defaults alone and names no cluster means
    his own, `here`; his defaults are those of the first cluster meant on which he has an account."""
    shown, of = Shown(draft.registry), cond.assoc_cond
    only_defaults = AssocCondFlag.ONLY_DEFS in choosing.wishes(of)
    if only_defaults and here and not (cond.with_assocs or of.cluster_list):
        of = replace(of, cluster_list=[here])
    rows = [row for row in _chosen(cond, draft, of.cluster_list) if not draft.hides("users") or draft.is_he(row.name)]
    meant = (words(of.cluster_list) or [here]) if cond.with_assocs or only_defaults else []
    found = {row.name: shown.user(row, next((c for c in meant if c in row.default_accounts), "")) for row in rows}
    if cond.with_assocs or only_defaults:
        for place in choosing.seen(replace(of, with_deleted=of.with_deleted or cond.with_deleted), draft):
            if user := found.get(place.user or ""):
                user.assoc_list = [*(user.assoc_list or ()), place] if cond.with_assocs else None
                user.default_acct = user.default_acct or (place.acct if place.is_def else None)
    if cond.with_wckeys or only_defaults:
        keys = wckeys.chosen(wire.DbWckeyCond(of.cluster_list, only_defs=only_defaults), draft)
        for key in map(shown.wckey, keys):
            if user := found.get(key.user or ""):
                user.wckey_list = [*(user.wckey_list or ()), key]
                user.default_wckey = user.default_wckey or (key.name if key.is_def else None)
    return wire.DbdUsers(list(found.values()))


def _level(row: User, record: wire.DbUser, draft: Draft) -> int:
    level = record.admin_level if record.admin_level in LEVELS else row.admin_level
    if level != row.admin_level and draft.level < AdminLevel.ADMINISTRATOR:
        raise denied("You must be a super user to modify a users admin level")
    return level


def _add(name: str, record: wire.DbUser, draft: Draft) -> bool:
    if is_new := not draft.registry.has(User(name)):
        row = User(name, draft.uid_of(name), coordinates=draft.registry.users.get(name, User(name)).coordinates)
        draft.change(Dbd.DBD_ADD_USERS, row, admin_level=_level(row, record, draft))
    return is_new


def add(request: wire.DbdUsers, draft: Draft) -> None:
    """DBD_ADD_USERS."""
    for record in request.items or ():
        name = name_of(record.name)
        is_new = _add(name, record, draft)
        associations.add_all(wire.DbdAssocs(record.assoc_list), draft)
        wckeys.add_all(wire.DbdWckeys(record.wckey_list), draft)
        if is_new:
            _choose_defaults(name, record, [], draft)


def add_everywhere(request: wire.DbdAddUsers, draft: Draft) -> str:
    """DBD_ADD_USERS_COND: each user to each account on each cluster, and with each key."""
    cond, record = request.cond, request.rec
    names, clusters = [name_of(each) for each in cond.user_list or ()], associations.clusters_of(cond, draft)
    places = list(product(clusters, words(cond.acct_list)))
    skipped = [f"No account {a} on cluster {c}, skipping." for c, a in places if not draft.registry.association(c, a)]
    new = [name for name in names if _add(name, record, draft)]
    wanted = product(places, names, words(cond.partition_list) or [""])
    rows = [Association(*place, *rest) for place, *rest in wanted if draft.registry.association(*place)]  # type: ignore[arg-type]
    rows = [row for row in rows if associations.add(row, cond.assoc, draft)]
    keys = [WcKey(*each) for each in product(clusters, names, map(name_of, cond.wckey_list or ()))]
    if record.default_wckey:  # a new user has no key yet that could be meant
        keys += [WcKey(*each, name_of(record.default_wckey)) for each in product(clusters, new)]
    keys = [key for key in keys if wckeys.add(key, draft, is_default=False)]
    if not rows and not keys:
        raise unchanged("\n".join([*(skipped or [str(unchanged())]), ""]))
    if not all(_choose_defaults(name, record, clusters, draft) for name in names if name in new or _may(name, draft)):
        raise _no_such_default()
    settings = {
        "Default Account": record.default_acct, "Default WCKey": record.default_wckey,
        "Admin Level": LEVELS.get(record.admin_level),
    }  # fmt: skip
    said = [" Adding User(s)", *(f"  {name}" for name in new), " Settings"] if new else []
    said += [f"  {what:<15} = {value}" for what, value in settings.items() if value and new]
    said += [" Associations =", *(f"  {associations.line(row)}" for row in rows)] if rows else []
    said += [" Wckey(s)", *(f"  {wckeys.line(key)}" for key in keys)] if keys else []
    return "\n".join([*said, *skipped, ""])


def _may(name: str, draft: Draft) -> bool:
    return draft.level >= AdminLevel.OPERATOR or draft.is_he(name)


def _no_such_default() -> TurnedDown:
    return TurnedDown(
        Errno.ESLURM_INVALID_ACCOUNT, "The default account or wckey must be one that the user already has"
    )


def _choose_defaults(name: str, record: wire.DbUser, clusters: list[str], draft: Draft) -> bool:
    """On these clusters or all, wherever he has what the record names; False where that is nowhere."""
    user, (account, key) = draft.registry.users[name], words([record.default_acct, record.default_wckey])
    accounts = {each: account for each in clusters or draft.registry.sites if _is_in(name, account, each, draft)}
    keys = {each: key for each in clusters or draft.registry.sites if draft.registry.has(WcKey(each, name, key))}
    draft.put(user.with_(default_accounts=user.default_accounts | accounts, default_wckeys=user.default_wckeys | keys))
    return bool(accounts or not account) and bool(keys or not key)


def _is_in(name: str, account: str, cluster: str, draft: Draft) -> bool:
    """Whether he has an association with it there, if only for a partition."""
    if draft.registry.association(cluster, account) is None:
        return False
    plain = draft.registry.association(cluster, account, name)
    return bool(plain or choosing.chosen(draft.registry, wire.DbAssocCond([account], [cluster], user_list=[name])))


def modify(request: wire.DbdModifyUsers, draft: Draft) -> wire.DbdLines:
    """DBD_MODIFY_USERS."""
    rows, record, cond = _chosen(request.cond, draft), request.rec, request.cond
    if not (cond.assoc_cond.user_list or cond.admin_level or cond.def_acct_list or cond.def_wckey_list):
        raise unchanged("Specify which users to modify: no condition, or only a cluster, would match all users")
    if draft.level < AdminLevel.OPERATOR and (record.admin_level or record.name):
        raise denied("You can only change your own default account, default wckey nothing else")
    if record.name and len(rows) > 1:
        raise TurnedDown(Errno.ESLURM_ONE_CHANGE)
    for row in rows:
        if not _may(row.name, draft):
            raise denied()
        if not _choose_defaults(row.name, record, words(cond.assoc_cond.cluster_list), draft):
            raise _no_such_default()
        now = draft.registry.users[row.name]
        defaults = {"default_accounts": now.default_accounts, "default_wckeys": now.default_wckeys}
        draft.change(Dbd.DBD_MODIFY_USERS, row, admin_level=_level(row, record, draft), **defaults)
        if record.name and name_of(record.name) != row.name:
            _rename(draft.registry.users[row.name], name_of(record.name), draft)
    return lines(row.name for row in rows)


def _check_not_above(row: User, draft: Draft) -> None:
    if row.name == ROOT:
        raise denied("The user root cannot be removed or renamed, because sacctmgr requires it")
    if row.admin_level > AdminLevel.NONE and draft.level < AdminLevel.ADMINISTRATOR:
        raise denied()


def _rename(row: User, name: str, draft: Draft) -> None:
    """His associations and keys keep their ids, and so their history."""
    _check_not_above(row, draft)
    if draft.registry.has(User(name)):
        raise TurnedDown(Errno.ESLURM_BAD_NAME, f"User '{name}' already exists")
    owned: list[Association | WcKey] = [*draft.registry.associations.values(), *draft.registry.wckeys.values()]
    for each in owned:
        if each.user == row.name:
            draft.put(each.with_(user=name), each.with_(id=draft.next_id(each.cluster), deleted=True))
    draft.put(User(row.name, deleted=True))
    draft.change(Dbd.DBD_MODIFY_USERS, row, name=name, uid=draft.uid_of(name))


def remove(cond: wire.DbUserCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_USERS, with their associations and keys. Who has none left may be removed by any coordinator."""
    rows = {row.name: row for row in _chosen(cond, draft)}
    for row in rows.values():
        _check_not_above(row, draft)
        if not all(map(draft.looks_after, row.coordinates)):
            raise denied()
    places = [each for each in listed(draft.registry.associations) if each.user in rows]
    if in_the_way := associations.take_out(places, draft):
        return in_the_way
    draft.put(*(each.with_(deleted=True) for each in draft.registry.wckeys.values() if each.user in rows))
    for row in rows.values():
        draft.change(Dbd.DBD_REMOVE_USERS, User(row.name, row.uid), deleted=True)
    return lines(rows)
