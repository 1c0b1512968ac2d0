"""Associations are added, changed, moved and removed. A coordinator may do that to all below his account, within what
that is allowed itself; a user may choose the defaults of his own."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

from flurm.accounting.registry import limits, unknown_tres
from flurm.accounting.registry.choosing import below, chosen
from flurm.accounting.registry.draft import Draft, among, denied, lines, listed, name_of, unchanged, words
from flurm.core.outcome import AdminLevel
from flurm.core.records.case import lowered
from flurm.core.records.registry import ROOT, Account, Association, Site, User, changed_ids
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocFlag, ProblemType
from protocol.errno import Errno
from protocol.versions import Version

__all__ = ["add", "add_all", "clusters_of", "line", "modify", "problems", "qos_words", "remove", "take_out", "update"]


def line(row: Association, width: int = 20) -> str:
    """An association in a list of what was done."""
    if not row.user:
        return f"C = {row.cluster:<10} A = {row.account}"
    partition = f" P = {row.partition}" if row.partition else ""
    return f"C = {row.cluster:<10} A = {row.account:<{width}} U = {row.user:<9}{partition}"


def clusters_of(cond: wire.DbAddAssocCond, draft: Draft) -> list[str]:
    """Those that something is added to: all where none is named. Raises TurnedDown."""
    names = words(cond.cluster_list) or [each.name for each in listed(draft.registry.sites)]
    for name in names or [""]:
        if not draft.registry.has(Site(name)):
            text = f"Cluster '{name}' has not been added yet, please contact your admin before adding accounts to it"
            raise TurnedDown(Errno.ESLURM_INVALID_CLUSTER_NAME, text)
    return names


def add_all(request: wire.DbdAssocs, draft: Draft) -> None:
    """DBD_ADD_ASSOCS."""
    for each in request.items or ():
        add(Association(*words([each.cluster, each.acct, each.user, each.partition])), each, draft)  # type: ignore[arg-type]


def add(row: Association, record: wire.DbAssocMembers, draft: Draft) -> bool:
    """Add one with a record's parent and limits; False where it is there. A user's first account is his default."""
    registry = draft.registry
    if registry.has(row):
        return False
    parent = row.account if row.user else lowered(record.parent_acct or ROOT)
    is_anothers = not row.user and draft.clusters_with(row.account) and not draft.looks_after(row.account)
    if is_anothers or not draft.looks_after(parent, row.cluster):
        raise denied()
    if registry.association(row.cluster, parent) is None:
        text = f"No parent account '{parent}' on cluster '{row.cluster}'"
        raise TurnedDown(Errno.ESLURM_INVALID_PARENT_ACCOUNT, text)
    if not registry.has(User(row.user) if row.user else Account(row.account)):
        raise TurnedDown(
            Errno.ESLURM_INVALID_ACCOUNT, f"User or account '{row.user or row.account}' has not been added"
        )
    row = row.with_(
        id=registry.associations.get(row.key, row).id or draft.next_id(row.cluster),
        parent="" if row.user else parent,
        partition=name_of(row.partition) if row.user and row.partition else "",
    )
    _check_default_qos([update(Dbd.DBD_ADD_ASSOCS, row, record, draft)], draft)
    if row.user and row.cluster not in registry.users[row.user].default_accounts:
        _make_default(row, draft)
    return True


def update(action: int, row: Association, record: wire.DbAssocMembers, draft: Draft, **more: Any) -> Association:
    """Give it what a record says. Raises TurnedDown."""
    if record.flags & AssocFlag.USER_COORD:
        raise TurnedDown(
            Errno.ESLURM_NOT_SUPPORTED, "FLURM does not support UsersAreCoords: add each coordinator explicitly"
        )
    record = limits.absolute(record, row.limits, draft.version)
    unknown_tres.refuse(record, draft.registry)
    qos = _with_qos(row.qos, qos_words(record.qos_list, draft)) if record.qos_list else row.qos
    comment = row.comment if record.comment is None else record.comment
    draft.change(action, row, limits=limits.changed(row.limits, record), qos=qos, comment=comment, **more)
    after = draft.registry.associations[row.key]
    if draft.level < AdminLevel.OPERATOR:
        _, *above = draft.registry.lineage(after)
        has_more_qos = draft.registry.qos_of(after) - draft.registry.qos_of(above[0]) - draft.registry.qos_of(row)
        if has_more_qos or limits.exceed(limits.changed({}, record), (each.limits for each in above)):
            raise TurnedDown(
                Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT,
                "A coordinator cannot grant limits or QOS beyond those of the parent association",
            )
    if row.user and record.is_def == 1:
        _make_default(row, draft)
    return after


def qos_words(given: Sequence[str | None], draft: Draft) -> tuple[str, ...]:
    """Ids of QOS, perhaps with a sign. Raises TurnedDown for one that there is not."""
    known = {str(each.id) for each in listed(draft.registry.qos)}
    found = tuple(word.removeprefix("=") for word in given if word)
    if any(re.sub("^[+-]", "", word) not in known for word in found):
        raise TurnedDown(Errno.ESLURM_INVALID_QOS)
    return found


def _with_qos(own: tuple[str, ...], given: tuple[str, ...]) -> tuple[str, ...]:
    if not given:
        return ()
    if all(word[0] in "+-" for word in (*own, *given)):
        return tuple({word[1:]: word for word in (*own, *given)}.values())
    return tuple(map(str, sorted(changed_ids(changed_ids(set(), own), given)))) or ("0",)


def _make_default(row: Association, draft: Draft) -> None:
    """The user's jobs then come under this account's coordinators, who take nobody from another's."""
    user = draft.registry.users[row.user]
    before = user.default_accounts.get(row.cluster, row.account)
    if not (draft.is_he(row.user) or draft.looks_after(before, row.cluster)):
        raise denied()
    draft.put(user.with_(default_accounts=user.default_accounts | {row.cluster: row.account}))


def _check_default_qos(rows: list[Association], draft: Draft) -> None:
    for row in rows:
        if draft.registry.default_qos_of(row) not in (0, *draft.registry.qos_of(row)):
            raise TurnedDown(Errno.ESLURM_NO_REMOVE_DEFAULT_QOS, f"{line(row)} would have no access to its default QOS")


def _may_change(row: Association, draft: Draft) -> bool:
    return draft.looks_after(row.account if row.user else row.parent, row.cluster)


def _chooses_his_defaults(request: wire.DbdModifyAssocs, draft: Draft) -> bool:
    names, record = words(request.cond.user_list), request.rec
    says_more = limits.named(record) - {"def_qos_id"} or record.qos_list or record.comment is not None
    return bool(names) and all(map(draft.is_he, names)) and not says_more


def modify(request: wire.DbdModifyAssocs, draft: Draft) -> wire.DbdLines:
    """DBD_MODIFY_ASSOCS: those of accounts, unless users or ids are named."""
    cond, record, said = request.cond, request.rec, []
    is_his_choice = _chooses_his_defaults(request, draft)
    if not (is_his_choice or draft.looks_after_any()):
        raise denied()
    rows = [row for row in chosen(draft.registry, cond) if cond.user_list is not None or cond.id_list or not row.user]
    for row in rows:
        if not (is_his_choice or _may_change(row, draft)):
            raise denied()
        parent = lowered(record.parent_acct or row.parent) if row.parent else ""
        if parent != row.parent:
            _check_move(row, parent, draft)
        if update(Dbd.DBD_MODIFY_ASSOCS, row, record, draft, parent=parent) != row or not record.parent_acct:
            said.append(line(row) + (f" of {row.parent}" if row.parent else ""))
    _check_default_qos(below(draft.registry, rows), draft)
    if not said and draft.version >= Version.V23_02:
        raise unchanged()
    return lines(said)


def _check_move(row: Association, parent: str, draft: Draft) -> None:
    above = [each.account for each in draft.registry.lineage(draft.registry.association(row.cluster, parent))]
    if not above or row.account in above:
        why = (
            f"it is '{row.account}' itself or one of its subaccounts"
            if above
            else f"the account does not exist on cluster '{row.cluster}'"
        )
        # Told of an invalid parent, a sacctmgr newer than 22.05 may look the account up, and exits with 0 if it exists.
        exits_with_0 = draft.version > Version.V22_05 and draft.registry.has(Account(parent))
        number = Errno.ESLURM_INVALID_ACCOUNT if exits_with_0 else Errno.ESLURM_INVALID_PARENT_ACCOUNT
        raise TurnedDown(number, f"'{parent}' cannot be the parent: {why}")
    if not draft.looks_after(parent, row.cluster):
        raise denied()


def remove(cond: wire.DbAssocCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_ASSOCS."""
    rows = below(draft.registry, (row for row in chosen(draft.registry, cond) if row.user or row.parent))
    return take_out(rows, draft) or lines(line(row, 10) + (f" of {row.parent}" if row.parent else "") for row in rows)


def take_out(rows: list[Association], draft: Draft) -> wire.DbdLines | None:
    """Remove these; or say what is in the way: jobs, or users who would be left with accounts but no default."""
    if not all(_may_change(row, draft) for row in rows):
        raise denied()
    if jobs := draft.jobs_of(rows):
        return lines((f"JobID = {job:<10} {line(row, 10)}" for job, row in jobs), Errno.ESLURM_JOBS_RUNNING_ON_ASSOC)
    for row in rows:
        draft.change(Dbd.DBD_REMOVE_ASSOCS, row, deleted=True)
    left: dict[tuple[str, str], set[str]] = {}
    for row in listed(draft.registry.associations):
        left.setdefault((row.cluster, row.user), set()).add(row.account)
    stranded = []
    for row in (row for row in rows if row.user):
        user, accounts = draft.registry.users[row.user], left.get((row.cluster, row.user))
        if not accounts:
            draft.put(user.with_(default_accounts={c: a for c, a in user.default_accounts.items() if c != row.cluster}))
        elif user.default_accounts.get(row.cluster) == row.account not in accounts:
            stranded.append(f"C = {row.cluster:<15} A = {row.account:<10} U = {row.user:<9}")
    return lines(stranded, Errno.ESLURM_NO_REMOVE_DEFAULT_ACCOUNT) if stranded else None


def problems(cond: wire.DbAssocCond, draft: Draft) -> wire.DbdAssocs:
    """DBD_GET_PROBS: accounts and users that no job can be charged to."""
    rows, found = [row for row in listed(draft.registry.associations) if among(row.cluster, cond.cluster_list)], []
    filled = Counter((row.cluster, row.account if row.user else row.parent) for row in rows)
    accounts, users = {row.account for row in rows}, {row.user for row in rows}
    for account in listed(draft.registry.accounts):
        if account.name not in accounts and among(account.name, cond.acct_list):
            found.append(wire.DbAssocMembers(acct=account.name, id=ProblemType.ACCT_NO_ASSOC))
    for row in chosen(draft.registry, cond):
        if not row.user and not filled[row.cluster, row.account]:
            found.append(wire.DbAssocMembers(acct=row.account, cluster=row.cluster, id=ProblemType.ACCT_NO_USERS))
    for user in listed(draft.registry.users):
        if (user.uid is None or user.name not in users) and among(user.name, cond.user_list):
            what = ProblemType.USER_NO_UID if user.uid is None else ProblemType.USER_NO_ASSOC
            found.append(wire.DbAssocMembers(user=user.name, id=what))
    return wire.DbdAssocs(found)
