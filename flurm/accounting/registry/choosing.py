"""Which associations a filter means, and which of them a client may see."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from flurm.accounting.registry.draft import Draft, among, words
from flurm.accounting.registry.shown import Shown
from flurm.core.records.registry import Association, Registry
from protocol.dbd_constants import AssocCondFlag as Flag
from protocol.messages import DbAssocCond, DbAssocMembers

__all__ = ["below", "chosen", "seen", "wants_usage", "wishes"]

_BEFORE_FLAGS = {
    "with_deleted": Flag.WITH_DELETED,
    "with_usage": Flag.WITH_USAGE,
    "only_defs": Flag.ONLY_DEFS,
    "with_raw_qos": Flag.RAW_QOS,
    "with_sub_accts": Flag.SUB_ACCTS,
    "without_parent_limits": Flag.WOPL,
    "without_parent_info": Flag.WOPI,
}


def wishes(cond: DbAssocCond) -> Flag:
    """The flags of a filter of any release."""
    return Flag(cond.flags | sum(flag for name, flag in _BEFORE_FLAGS.items() if getattr(cond, name)))


def wants_usage(cond: DbAssocCond) -> bool:
    """Whether the associations are to come with what they have used."""
    return bool(wishes(cond) & (Flag.WITH_USAGE | Flag.WITH_NG_USAGE))


def chosen(registry: Registry, cond: DbAssocCond) -> list[Association]:
    """In the order of the tree. A list of users that is there but empty means all users, and no accounts."""
    flags, rows = wishes(cond), list(registry.associations.values())
    if users := set(words(cond.user_list)):
        rows = [row for row in rows if row.user in users]
    if (accounts := set(words(cond.acct_list))) and Flag.SUB_ACCTS in flags:
        rows = [row for row in rows if any(each.account in accounts for each in registry.lineage(row))]
    elif accounts:
        rows = [row for row in rows if row.account in accounts]
    if Flag.WITH_DELETED not in flags:
        rows = [row for row in rows if not row.deleted]
    lists = {
        "id": cond.id_list, "cluster": cond.cluster_list, "partition": cond.partition_list,
        "parent": cond.parent_acct_list,
    }  # fmt: skip
    for field, given in lists.items():
        if wanted := set(words(given)):
            rows = [row for row in rows if str(getattr(row, field)) in wanted]
    if cond.user_list == []:
        rows = [row for row in rows if row.user]
    if Flag.ONLY_DEFS in flags:
        rows = [r for r in rows if r.user and registry.users[r.user].default_accounts.get(r.cluster) == r.account]
    if cond.def_qos_id_list:
        rows = [row for row in rows if among(registry.default_qos_of(row), cond.def_qos_id_list)]
    if cond.qos_list and Flag.QOS_USAGE not in flags:
        rows = [row for row in rows if any(among(each, cond.qos_list) for each in registry.qos_of(row))]
    return sorted(rows, key=Shown(registry).place)


def below(registry: Registry, tops: Iterable[Association]) -> list[Association]:
    """These, and all that lie below them."""
    rows = registry.associations
    level, found = [rows[each.key] for each in tops], dict[str, Association]()
    while level:
        found |= {row.key: row for row in level if not row.deleted}
        above = {(row.cluster, row.account) for row in level if not row.user}
        level = [r for r in rows.values() if (r.cluster, r.account if r.user else r.parent) in above] if above else []
        level = [row for row in level if not row.deleted and row.key not in found]
    return sorted(found.values(), key=Shown(registry).place)


def seen(cond: DbAssocCond, draft: Draft) -> list[DbAssocMembers]:
    """As the client is shown them: under PrivateData=users his own, and those that he looks after."""
    rows, flags, shown = chosen(draft.registry, cond), wishes(cond), Shown(draft.registry, draft.version)
    if draft.hides("users"):
        rows = [row for row in rows if draft.is_he(row.user) or draft.looks_after(row.account, row.cluster)]
    inherits = not flags & (Flag.WOPL | Flag.WOPI)
    found = [shown.association(row, inherits=inherits, raw_qos=Flag.RAW_QOS in flags) for row in rows]
    return [replace(each, parent_acct=None) for each in found] if Flag.WOPI in flags else found
