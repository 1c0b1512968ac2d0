"""Request handlers that add, modify, move and remove associations.

Coordinators may manage everything below their account, within that account's own limits. Users may choose their own
defaults.
"""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

from flurm.accounting.registry.filters import find_associations, with_descendants
from flurm.accounting.registry.transaction import (
    RegistryTransaction,
    access_denied_error,
    list_reply,
    no_change_error,
    validate_name,
)
from flurm.bridge.accounting import limits, unknown_tres
from flurm.bridge.accounting.name_filters import list_rows, lowercase_names, matches_filter
from flurm.core.outcome import AdminLevel
from flurm.core.policy.quotas import GROUP_LIMIT, amounts_in
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT, Account, Association, ClusterRecord, Limits, User, apply_id_changes
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocFlag, ProblemType
from protocol.errno import Errno
from protocol.versions import Version


def format_association(row: Association, width: int = 20) -> str:
    """Format an association as a line of sacctmgr's list of changes."""
    if not row.user:
        return f"C = {row.cluster:<10} A = {row.account}"
    partition = f" P = {row.partition}" if row.partition else ""
    return f"C = {row.cluster:<10} A = {row.account:<{width}} U = {row.user:<9}{partition}"


def target_clusters(cond: wire.DbAddAssocCond, txn: RegistryTransaction) -> list[str]:
    """Return the clusters named in an add request, or all if it names none. Rejects unknown clusters."""
    names = lowercase_names(cond.cluster_list) or [cluster.name for cluster in list_rows(txn.registry.sites)]
    for name in names or [""]:
        if not txn.registry.has(ClusterRecord(name)):
            text = f"Cluster '{name}' has not been added yet, please contact your admin before adding accounts to it"
            raise PersistentRpcError(Errno.ESLURM_INVALID_CLUSTER_NAME, text)
    return names


def add_all(request: wire.DbdAssocs, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_ASSOCS: add each listed association, and its user if that is new."""
    for record in request.items or ():
        cluster, account, partition = lowercase_names([record.cluster, record.acct, record.partition])
        add(Association(cluster, account, txn.ensure_user(record.user) if record.user else "", partition), record, txn)


def add(row: Association, record: wire.DbAssocMembers, txn: RegistryTransaction) -> bool:
    """Add an association with the record's parent and limits. Return False if it already exists.

    A user's first account on a cluster becomes the default.
    """
    registry = txn.registry
    if registry.has(row):
        return False
    parent = row.account if row.user else ascii_lower(record.parent_acct or ROOT)
    is_foreign_account = not row.user and txn.clusters_with(row.account) and not txn.can_manage(row.account)
    if is_foreign_account or not txn.can_manage(parent, row.cluster):
        raise access_denied_error()
    if registry.association(row.cluster, parent) is None:
        text = f"No parent account '{parent}' on cluster '{row.cluster}'"
        raise PersistentRpcError(Errno.ESLURM_INVALID_PARENT_ACCOUNT, text)
    if not registry.has(User(row.user) if row.user else Account(row.account)):
        raise PersistentRpcError(
            Errno.ESLURM_INVALID_ACCOUNT, f"User or account '{row.user or row.account}' has not been added"
        )
    row = row.with_(
        id=registry.associations.get(row.key, row).id or txn.allocate_id(row.cluster),
        parent="" if row.user else parent,
        partition=validate_name(row.partition) if row.user and row.partition else "",
    )
    row = update(Dbd.DBD_ADD_ASSOCS, row, record, txn)
    if row.user:  # as in slurmdbd, an account may get access to its default QOS later
        _check_default_qos([row], txn)
        default = registry.users[row.user].default_accounts.get(row.cluster)
        if default is None or (default == txn.provisional_account and txn.can_manage(default, row.cluster)):
            _make_default(row, txn)
    return True


def update(
    action: int, row: Association, record: wire.DbAssocMembers, txn: RegistryTransaction, **changes: Any
) -> Association:
    """Apply a record's limits, QOS, comment and default flag to an association and return the new row.

    Raises `PersistentRpcError` if the change is invalid or exceeds what a coordinator may grant.
    """
    if record.flags & AssocFlag.USER_COORD:
        raise PersistentRpcError(
            Errno.ESLURM_NOT_SUPPORTED, "FLURM does not support UsersAreCoords: add each coordinator explicitly"
        )
    record = limits.resolve_relative(record, row.limits, txn.version)
    unknown_tres.reject(record, txn.registry)
    qos = _merge_qos(row.qos, validate_qos_ids(record.qos_list, txn)) if record.qos_list else row.qos
    comment = row.comment if record.comment is None else record.comment
    new_limits = limits.apply_record(row.limits, record)
    marked = row.with_(coordinator_tres=_coordinator_tres(row, new_limits, txn))
    txn.update_row(action, marked, limits=new_limits, qos=qos, comment=comment, **changes)
    after = txn.registry.associations[row.key]
    if txn.admin_level < AdminLevel.OPERATOR:
        _, *ancestors = txn.registry.lineage(after)
        has_more_qos = (
            txn.registry.allowed_qos_ids(after)
            - txn.registry.allowed_qos_ids(ancestors[0])
            - txn.registry.allowed_qos_ids(row)
        )
        if has_more_qos or limits.exceeds_ancestors(
            limits.apply_record({}, record), (ancestor.limits for ancestor in ancestors)
        ):
            raise PersistentRpcError(
                Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT,
                "A coordinator cannot grant limits or QOS beyond those of the parent association",
            )
    if row.user and record.is_def == 1:
        _make_default(row, txn)
    return after


def _coordinator_tres(row: Association, new_limits: Limits, txn: RegistryTransaction) -> tuple[int, ...]:
    """Return the TRES whose GrpTRES a coordinator was the last to change, once the client has set `new_limits`."""
    old, new = amounts_in(row.limits, GROUP_LIMIT), amounts_in(new_limits, GROUP_LIMIT)
    is_marked = txn.marks_coordinator_limits and txn.admin_level < AdminLevel.OPERATOR
    return tuple(
        tres for tres in sorted(new) if (tres in row.coordinator_tres if new[tres] == old.get(tres) else is_marked)
    )


def validate_qos_ids(requested: Sequence[str | None], txn: RegistryTransaction) -> tuple[str, ...]:
    """Return the requested QOS ids, which may have a `+` or `-` prefix. Rejects unknown ids."""
    known_ids = {str(qos.id) for qos in list_rows(txn.registry.qos)}
    tokens = tuple(token.removeprefix("=") for token in requested if token)
    if any(re.sub("^[+-]", "", token) not in known_ids for token in tokens):
        raise PersistentRpcError(Errno.ESLURM_INVALID_QOS)
    return tokens


def _merge_qos(current: tuple[str, ...], requested: tuple[str, ...]) -> tuple[str, ...]:
    """Apply requested QOS changes to an association's list. `()` means inherit, and `("0",)` means no QOS."""
    if not requested:
        return ()
    if all(token[0] in "+-" for token in (*current, *requested)):
        return tuple({token[1:]: token for token in (*current, *requested)}.values())
    return tuple(map(str, sorted(apply_id_changes(apply_id_changes(set(), current), requested)))) or ("0",)


def _make_default(row: Association, txn: RegistryTransaction) -> None:
    """Make this association's account the user's default on its cluster.

    Only the user or a manager of the old default may do so, because it moves the user's jobs to other coordinators.
    """
    user = txn.registry.users[row.user]
    before = user.default_accounts.get(row.cluster, row.account)
    if not (txn.is_caller(row.user) or txn.can_manage(before, row.cluster)):
        raise access_denied_error()
    txn.put(user.with_(default_accounts=user.default_accounts | {row.cluster: row.account}))


def _check_default_qos(rows: list[Association], txn: RegistryTransaction) -> None:
    """Reject the request if any of the associations lacks access to its default QOS."""
    for row in rows:
        if txn.registry.default_qos_of(row) not in (0, *txn.registry.allowed_qos_ids(row)):
            raise PersistentRpcError(
                Errno.ESLURM_NO_REMOVE_DEFAULT_QOS, f"{format_association(row)} would have no access to its default QOS"
            )


def _may_change(row: Association, txn: RegistryTransaction) -> bool:
    """Return whether the client is an operator or coordinates the account above this association."""
    return txn.can_manage(row.account if row.user else row.parent, row.cluster)


def _sets_only_own_defaults(request: wire.DbdModifyAssocs, txn: RegistryTransaction) -> bool:
    """Return whether the request changes only the client's own default account or QOS."""
    names, record = lowercase_names(request.cond.user_list), request.rec
    changes_more = limits.changed_names(record) - {"def_qos_id"} or record.qos_list or record.comment is not None
    return bool(names) and all(map(txn.is_caller, names)) and not changes_more


def modify(request: wire.DbdModifyAssocs, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_MODIFY_ASSOCS. Only account associations match unless the filter names users or ids."""
    cond, record, output = request.cond, request.rec, []
    is_own_default = _sets_only_own_defaults(request, txn)
    if not (is_own_default or txn.can_manage_any()):
        raise access_denied_error()
    rows = [
        row
        for row in find_associations(txn.registry, cond)
        if cond.user_list is not None or cond.id_list or not row.user
    ]
    for row in rows:
        if not (is_own_default or _may_change(row, txn)):
            raise access_denied_error()
        parent = ascii_lower(record.parent_acct or row.parent) if row.parent else ""
        if parent != row.parent:
            _check_move(row, parent, txn)
        if update(Dbd.DBD_MODIFY_ASSOCS, row, record, txn, parent=parent) != row or not record.parent_acct:
            output.append(format_association(row) + (f" of {row.parent}" if row.parent else ""))
    if record.qos_list or record.parent_acct or "def_qos_id" in limits.changed_names(record):
        _check_default_qos(with_descendants(txn.registry, rows), txn)
    if not output and txn.version >= Version.V23_02:
        raise no_change_error()
    return list_reply(output)


def _check_move(row: Association, parent: str, txn: RegistryTransaction) -> None:
    """Reject a new parent account that is missing, would form a cycle or is not the client's to manage."""
    ancestors = [ancestor.account for ancestor in txn.registry.lineage(txn.registry.association(row.cluster, parent))]
    if not ancestors or row.account in ancestors:
        reason = (
            f"it is '{row.account}' itself or one of its subaccounts"
            if ancestors
            else f"the account does not exist on cluster '{row.cluster}'"
        )
        # On an invalid parent error, sacctmgr after 22.05 may look the account up and exit with 0 if it exists.
        exits_with_0 = txn.version > Version.V22_05 and txn.registry.has(Account(parent))
        code = Errno.ESLURM_INVALID_ACCOUNT if exits_with_0 else Errno.ESLURM_INVALID_PARENT_ACCOUNT
        raise PersistentRpcError(code, f"'{parent}' cannot be the parent: {reason}")
    if not txn.can_manage(parent, row.cluster):
        raise access_denied_error()


def remove(cond: wire.DbAssocCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_ASSOCS: remove the matching associations and their descendants."""
    rows = with_descendants(
        txn.registry, (row for row in find_associations(txn.registry, cond) if row.user or row.parent)
    )
    return remove_rows(rows, txn) or list_reply(
        format_association(row, 10) + (f" of {row.parent}" if row.parent else "") for row in rows
    )


def remove_rows(rows: list[Association], txn: RegistryTransaction) -> wire.DbdLines | None:
    """Remove associations and return None, or return an error reply that lists the obstacles.

    Obstacles are active jobs, and users who would be left with accounts but no default account.
    """
    if not all(_may_change(row, txn) for row in rows):
        raise access_denied_error()
    if jobs := txn.jobs_of(rows):
        return list_reply(
            (f"JobID = {job:<10} {format_association(row, 10)}" for job, row in jobs),
            Errno.ESLURM_JOBS_RUNNING_ON_ASSOC,
        )
    for row in rows:
        txn.update_row(Dbd.DBD_REMOVE_ASSOCS, row, deleted=True)
    remaining: dict[tuple[str, str], set[str]] = {}
    users = {row.user for row in rows}
    for row in (item for item in txn.registry.associations.values() if item.user in users and not item.deleted):
        remaining.setdefault((row.cluster, row.user), set()).add(row.account)
    without_default = []
    for row in (row for row in rows if row.user):
        user, accounts = txn.registry.users[row.user], remaining.get((row.cluster, row.user))
        if not accounts:
            txn.put(user.with_(default_accounts={c: a for c, a in user.default_accounts.items() if c != row.cluster}))
        elif user.default_accounts.get(row.cluster) == row.account not in accounts:
            if (fallback := txn.provisional_account) and fallback in accounts:
                txn.put(user.with_(default_accounts=user.default_accounts | {row.cluster: fallback}))
            else:
                without_default.append(f"C = {row.cluster:<15} A = {row.account:<10} U = {row.user:<9}")
    return list_reply(without_default, Errno.ESLURM_NO_REMOVE_DEFAULT_ACCOUNT) if without_default else None


def get_problems(cond: wire.DbAssocCond, txn: RegistryTransaction) -> wire.DbdAssocs:
    """Handle DBD_GET_PROBS: return the accounts and users to which no job can be charged."""
    rows, records = (
        [row for row in list_rows(txn.registry.associations) if matches_filter(row.cluster, cond.cluster_list)],
        [],
    )
    child_counts = Counter((row.cluster, row.account if row.user else row.parent) for row in rows)
    accounts, users = {row.account for row in rows}, {row.user for row in rows}
    for account in list_rows(txn.registry.accounts):
        if account.name not in accounts and matches_filter(account.name, cond.acct_list):
            records.append(wire.DbAssocMembers(acct=account.name, id=ProblemType.ACCT_NO_ASSOC))
    for row in find_associations(txn.registry, cond):
        if not row.user and not child_counts[row.cluster, row.account]:
            records.append(wire.DbAssocMembers(acct=row.account, cluster=row.cluster, id=ProblemType.ACCT_NO_USERS))
    for user in list_rows(txn.registry.users):
        if (user.uid is None or user.name not in users) and matches_filter(user.name, cond.user_list):
            problem = ProblemType.USER_NO_UID if user.uid is None else ProblemType.USER_NO_ASSOC
            records.append(wire.DbAssocMembers(user=user.name, id=problem))
    return wire.DbdAssocs(records)
