"""Selects the associations that match a filter and that a client may see."""

from collections.abc import Iterable

from msgspec.structs import replace

from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge.accounting.name_filters import lowercase_names, matches_filter, rows_of_users
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.core.records.registry import Association, Registry
from protocol.dbd_constants import AssocCondFlag as Flag
from protocol.messages import DbAssocCond, DbAssocMembers

_FLAG_BY_LEGACY_FIELD = {
    "with_deleted": Flag.WITH_DELETED,
    "with_usage": Flag.WITH_USAGE,
    "only_defs": Flag.ONLY_DEFS,
    "with_raw_qos": Flag.RAW_QOS,
    "with_sub_accts": Flag.SUB_ACCTS,
    "without_parent_limits": Flag.WOPL,
    "without_parent_info": Flag.WOPI,
}


def condition_flags(cond: DbAssocCond) -> Flag:
    """Return a filter's flags, including those that older releases send as separate fields."""
    return Flag(cond.flags | sum(flag for name, flag in _FLAG_BY_LEGACY_FIELD.items() if getattr(cond, name)))


def wants_usage(cond: DbAssocCond) -> bool:
    """Return whether the filter requests the associations' usage."""
    return bool(condition_flags(cond) & (Flag.WITH_USAGE | Flag.WITH_NG_USAGE))


def find_associations(registry: Registry, cond: DbAssocCond) -> list[Association]:
    """Return the associations that match a filter, in tree order.

    A user list that is present but empty selects all user associations and no account associations.
    """
    flags, rows = condition_flags(cond), list(registry.associations.values())
    rows = _filter_by_user_and_account(registry, rows, cond, flags)
    if Flag.WITH_DELETED not in flags:
        rows = [row for row in rows if not row.deleted]
    lists = {
        "id": cond.id_list, "cluster": cond.cluster_list, "partition": cond.partition_list,
        "parent": cond.parent_acct_list,
    }  # fmt: skip
    for field, values in lists.items():
        if allowed := set(lowercase_names(values)):
            rows = [row for row in rows if str(getattr(row, field)) in allowed]
    if cond.user_list == []:
        rows = [row for row in rows if row.user]
    if Flag.ONLY_DEFS in flags:
        rows = [r for r in rows if r.user and registry.users[r.user].default_accounts.get(r.cluster) == r.account]
    rows = _filter_by_qos(registry, rows, cond, flags)
    return sorted(rows, key=RegistryView(registry).sort_key)


def _filter_by_user_and_account(
    registry: Registry, rows: list[Association], cond: DbAssocCond, flags: Flag
) -> list[Association]:
    """Keep the associations of the requested users and accounts, including subaccounts with SUB_ACCTS."""
    if users := set(lowercase_names(cond.user_list)):
        rows = rows_of_users(rows, users)
    if (accounts := set(lowercase_names(cond.acct_list))) and Flag.SUB_ACCTS in flags:
        rows = [row for row in rows if any(item.account in accounts for item in registry.lineage(row))]
    elif accounts:
        rows = [row for row in rows if row.account in accounts]
    return rows


def _filter_by_qos(registry: Registry, rows: list[Association], cond: DbAssocCond, flags: Flag) -> list[Association]:
    """Keep the associations whose default QOS and allowed QOS match the filter."""
    if cond.def_qos_id_list:
        rows = [row for row in rows if matches_filter(registry.default_qos_of(row), cond.def_qos_id_list)]
    if cond.qos_list and Flag.QOS_USAGE not in flags:
        rows = [
            row for row in rows if any(matches_filter(item, cond.qos_list) for item in registry.allowed_qos_ids(row))
        ]
    return rows


def with_descendants(registry: Registry, roots: Iterable[Association]) -> list[Association]:
    """Return these associations and all their descendants in tree order, omitting deleted ones."""
    rows = registry.associations
    level, subtree = [rows[root.key] for root in roots], dict[str, Association]()
    while level:
        subtree |= {row.key: row for row in level if not row.deleted}
        parents = {(row.cluster, row.account) for row in level if not row.user}
        level = (
            [r for r in rows.values() if (r.cluster, r.account if r.user else r.parent) in parents] if parents else []
        )
        level = [row for row in level if not row.deleted and row.key not in subtree]
    return sorted(subtree.values(), key=RegistryView(registry).sort_key)


def visible_associations(cond: DbAssocCond, txn: RegistryTransaction) -> list[DbAssocMembers]:
    """Return the matching associations as wire records.

    With PrivateData=users, the client sees only associations that it owns or coordinates.
    """
    rows, flags, view = (
        find_associations(txn.registry, cond),
        condition_flags(cond),
        RegistryView(txn.registry, txn.version),
    )
    if txn.is_hidden("users"):
        rows = [row for row in rows if txn.is_caller(row.user) or txn.can_manage(row.account, row.cluster)]
    inherits = not flags & (Flag.WOPL | Flag.WOPI)
    records = [view.association(row, inherits=inherits, raw_qos=Flag.RAW_QOS in flags) for row in rows]
    return [replace(record, parent_acct=None) for record in records] if Flag.WOPI in flags else records
