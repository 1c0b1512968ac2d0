"""Keeps coordinators from changing the quotas of `fair_sharing` (`flurm.core.policy.quotas`).

Quotas are stored in associations that coordinators manage. Many requests can reach one: they change a limit, remove
an association or a user, or move an account. The check therefore looks at a request's result instead of its kind.
"""

from flurm.accounting.registry.transaction import access_denied_error
from flurm.core.policy.quotas import DEFAULT_ACCOUNT, quota_in, quotas_by_user
from flurm.core.records.registry import ROOT, Association, Registry


def check_quotas_kept(before: Registry, after: Registry) -> None:
    """Raise `PersistentRpcError` if a change sets, alters or removes a quota, or is a way out of one."""
    rows = [row for row in after.rows_since(before) if isinstance(row, Association)]
    remaining = {name: quotas_by_user(after, name) for name in {row.cluster for row in rows if row.deleted}}
    for row in rows:
        old = before.association(row.cluster, row.account, row.user, row.partition)
        quota = quota_in(old) if old else {}
        if row.deleted:  # Another association of the user may hold the same quota.
            is_kept = quota.items() <= remaining[row.cluster].get(row.user, {}).items()
        elif old is None and row.account == DEFAULT_ACCOUNT and quota_in(row):  # It came along from the last account.
            is_kept = quota_in(row) == quotas_by_user(before, row.cluster).get(row.user)
        else:
            is_kept = quota_in(row) == quota
        if not is_kept:
            owner = f"user {row.user}" if row.user else f"account {row.account}"
            raise access_denied_error(f"This would change the quota of {owner}; ask an administrator")
        if old and (left := _find_quotas_left(before, after, old, row)):
            raise access_denied_error(
                f"This would take {row.user or row.account} out of the quota of account {min(left)}; "
                "ask an administrator"
            )


def _find_quotas_left(before: Registry, after: Registry, old: Association, new: Association) -> set[str]:
    """Return the accounts whose quotas a moved account leaves, or a coordinator who falls back to `default`.

    A coordinator could join the account again and use both accounts. Other members cannot add themselves.
    """
    if not new.deleted:
        return _accounts_with_quota(before, old) - _accounts_with_quota(after, new)
    is_coordinator = old.user and before.is_coordinator(before.users.get(old.user), old.cluster, old.account)
    if not is_coordinator or _keeps_an_account(before, after, old):
        return set()
    return _accounts_with_quota(before, before.association(old.cluster, old.account)) - {ROOT, DEFAULT_ACCOUNT}


def _keeps_an_account(before: Registry, after: Registry, removed: Association) -> bool:
    rows = (row for row in after.associations.values() if (row.cluster, row.user) == (removed.cluster, removed.user))
    return any(not row.deleted and before.has(row) for row in rows)


def _accounts_with_quota(registry: Registry, row: Association | None) -> set[str]:
    return {ancestor.account for ancestor in registry.lineage(row) if quota_in(ancestor)}
