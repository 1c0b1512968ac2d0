"""Keeps the account `default` of `fair_sharing` for the users who have no other.

A user who stayed in it could submit there and escape the quota of their real account. So an administrator's addition
takes the user out, and the removal of the last account puts them back. The user's own quota follows both ways. Many
requests add or remove associations, so this looks at a request's result instead of its kind.
"""

from collections import defaultdict

from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.core.jobs.fair_sharing import in_default_account
from flurm.core.policy.quotas import DEFAULT_ACCOUNT, GROUP_LIMIT, amounts_in, quota_in, quotas_by_user
from flurm.core.records.registry import Association, ClusterRecord, Registry, User
from protocol.constants import DbdMessageType as Dbd


def update_members(before: Registry, txn: RegistryTransaction, *, may_remove: bool) -> None:
    """Complete a request that has turned `before` into the transaction's registry.

    With `may_remove`, the users to whom it gave an account leave `default`.
    """
    old, new = _associations_of_changed_users(before, txn.registry)
    for (cluster, name), earlier in old.items():
        if not (txn.registry.has(User(name)) and txn.registry.has(ClusterRecord(cluster))):
            continue
        rows = new[cluster, name]
        # An account for one partition does not replace `default`, which the user needs in the others.
        added = [row for row in rows if row.account != DEFAULT_ACCOUNT and not row.partition and not before.has(row)]
        was_member = any(row.account == DEFAULT_ACCOUNT for row in earlier)
        if was_member and added and may_remove:
            _leave(rows, added[0], txn)
        elif not rows and not was_member:
            txn.registry = in_default_account(txn.registry, cluster, txn.registry.users[name])
            rows = [txn.registry.associations[Association(cluster, DEFAULT_ACCOUNT, name).key]]
            txn.update_row(Dbd.DBD_ADD_ASSOCS, rows[0])
        elif not was_member or any(row.account == DEFAULT_ACCOUNT for row in rows):
            continue
        _keep_quota(before, [txn.registry.associations[row.key] for row in rows], txn)


type _ByUser = dict[tuple[str, str], list[Association]]


def _associations_of_changed_users(before: Registry, after: Registry) -> tuple[_ByUser, _ByUser]:
    """Return the earlier and the present associations of those who have gained or lost one, by cluster and user."""
    changed = {
        (row.cluster, row.user)
        for row in after.rows_since(before)
        if isinstance(row, Association) and row.user and before.has(row) == row.deleted
    }
    old: _ByUser = defaultdict(list)
    new: _ByUser = defaultdict(list)
    for registry, by_user in ((before, old), (after, new)) if changed else ():
        rows = (row for row in registry.associations.values() if (row.cluster, row.user) in changed)
        for row in sorted(rows, key=lambda row: row.id):
            if not row.deleted:
                by_user[row.cluster, row.user].append(row)
    return old, new


def _leave(rows: list[Association], successor: Association, txn: RegistryTransaction) -> None:
    for row in rows:
        if row.account == DEFAULT_ACCOUNT:
            txn.update_row(Dbd.DBD_REMOVE_ASSOCS, row, deleted=True)
    user = txn.registry.users[successor.user]
    if user.default_accounts.get(successor.cluster) == DEFAULT_ACCOUNT:
        txn.put(user.with_(default_accounts=user.default_accounts | {successor.cluster: successor.account}))


def _keep_quota(before: Registry, rows: list[Association], txn: RegistryTransaction) -> None:
    """Store in a user's associations those amounts of the earlier quota that none of them has."""
    if not (rows := [row for row in rows if not row.deleted]):
        return
    quota = quotas_by_user(before, rows[0].cluster).get(rows[0].user, {})
    lost = {tres: amount for tres, amount in quota.items() if not any(tres in quota_in(row) for row in rows)}
    for row in rows if lost else ():
        amounts = dict(sorted((amounts_in(row.limits, GROUP_LIMIT) | lost).items()))
        marked = row.with_(coordinator_tres=tuple(tres for tres in row.coordinator_tres if tres not in lost))
        txn.update_row(Dbd.DBD_MODIFY_ASSOCS, marked, limits=row.limits | {GROUP_LIMIT: amounts})
