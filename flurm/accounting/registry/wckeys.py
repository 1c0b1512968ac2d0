"""Request handlers for workload characterization keys (wckeys)."""

import zlib
from collections.abc import Iterable

from flurm.accounting.registry.transaction import RegistryTransaction, access_denied_error, list_reply, validate_name
from flurm.bridge.accounting.name_filters import list_rows, lowercase_names, matches_filter, rows_of_users
from flurm.core.outcome import AdminLevel
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ClusterRecord, Registry, User, WcKey
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno


def format_wckey(row: WcKey) -> str:
    """Format a wckey as a line of sacctmgr's list of changes."""
    return f"C = {row.cluster:<10} W = {row.name:<10} U = {row.user:<9}"


def resolve_job_wckey(registry: Registry, cluster: str, user: str, name: str) -> WcKey:
    """Return the registered wckey, or an unregistered one whose id is derived from its name."""
    row = WcKey(cluster, user, name)
    return registry.wckeys.get(row.key) or row.with_(id=zlib.crc32(row.key.encode()) >> 2 | 1 << 30)


def find_wckeys(cond: wire.DbWckeyCond, txn: RegistryTransaction, others: Iterable[WcKey] = ()) -> list[WcKey]:
    """Return the matching wckeys among those defined with sacctmgr and `others`.

    With PrivateData=users, only the client's own are returned.
    """
    users = txn.registry.users
    rows = [*others, *txn.registry.wckeys.values()]
    if cond.user_list:
        rows = rows_of_users(rows, set(lowercase_names(cond.user_list)))
    rows = list_rows({row.key: row for row in rows}, cond.with_deleted)
    return [
        row
        for row in sorted(rows, key=lambda row: (row.cluster, row.name))
        if matches_filter(row.name, cond.name_list)
        and matches_filter(row.cluster, cond.cluster_list)
        and matches_filter(row.id, cond.id_list)
        and (not cond.only_defs or users.get(row.user, User("")).default_wckeys.get(row.cluster) == row.name)
        and (not txn.is_hidden("users") or txn.is_caller(row.user))
    ]


def add(row: WcKey, txn: RegistryTransaction, *, is_default: bool) -> bool:
    """Add a wckey, and return False if it already exists. A user's first wckey becomes the default."""
    registry = txn.registry
    if txn.admin_level < AdminLevel.OPERATOR:
        raise access_denied_error()
    if not (registry.has(ClusterRecord(row.cluster)) and registry.has(User(row.user))):
        raise PersistentRpcError(
            Errno.ESLURM_INVALID_WCKEY,
            f"Cannot add the wckey: user '{row.user}' or cluster '{row.cluster}' does not exist",
        )
    if is_new := not registry.has(row):
        txn.update_row(Dbd.DBD_ADD_WCKEYS, row, id=registry.wckeys.get(row.key, row).id or txn.allocate_id(row.cluster))
    user = registry.users[row.user]
    if is_default or row.cluster not in user.default_wckeys:
        txn.put(user.with_(default_wckeys=user.default_wckeys | {row.cluster: row.name}))
    return is_new


def add_all(request: wire.DbdWckeys, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_WCKEYS: add each listed wckey, and its user if that is new."""
    for record in request.items or ():
        cluster, user = ascii_lower(record.cluster or ""), txn.ensure_user(record.user) if record.user else ""
        add(WcKey(cluster, user, validate_name(record.name)), txn, is_default=record.is_def == 1)


def remove(cond: wire.DbWckeyCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_WCKEYS: remove the matching wckeys and clear defaults that refer to them."""
    rows = find_wckeys(cond, txn)
    for row in rows:
        user = txn.registry.users[row.user]
        remaining = dict(item for item in user.default_wckeys.items() if item != (row.cluster, row.name))
        txn.put(user.with_(default_wckeys=remaining))
        txn.update_row(Dbd.DBD_REMOVE_WCKEYS, row, deleted=True)
    return list_reply(map(format_wckey, rows))
