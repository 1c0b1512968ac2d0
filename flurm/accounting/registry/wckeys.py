"""Workload characterization keys."""

from __future__ import annotations

import zlib
from collections.abc import Iterable

from flurm.accounting.registry.draft import Draft, among, denied, lines, listed, name_of, words
from flurm.core.outcome import AdminLevel
from flurm.core.records.registry import Registry, Site, User, WcKey
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno

__all__ = ["add", "add_all", "chosen", "line", "named_by_a_job", "remove"]


def line(row: WcKey) -> str:
    """A key in a list of what was done."""
    return f"C = {row.cluster:<10} W = {row.name:<10} U = {row.user:<9}"


def named_by_a_job(registry: Registry, cluster: str, user: str, name: str) -> WcKey:
    """A key need not have been added; then its id follows from its name."""
    row = WcKey(cluster, user, name)
    return registry.wckeys.get(row.key) or row.with_(id=zlib.crc32(row.key.encode()) >> 2 | 1 << 30)


def chosen(cond: wire.DbWckeyCond, draft: Draft, others: Iterable[WcKey] = ()) -> list[WcKey]:
    """Those of the registry, and of `others`, that a filter means; under PrivateData=users the client's own."""
    users = draft.registry.users
    rows = listed({each.key: each for each in others} | dict(draft.registry.wckeys), cond.with_deleted)
    return [
        row
        for row in sorted(rows, key=lambda row: (row.cluster, row.name))
        if among(row.name, cond.name_list)
        and among(row.user, cond.user_list)
        and among(row.cluster, cond.cluster_list)
        and among(row.id, cond.id_list)
        and (not cond.only_defs or users.get(row.user, User("")).default_wckeys.get(row.cluster) == row.name)
        and (not draft.hides("users") or draft.is_he(row.user))
    ]


def add(row: WcKey, draft: Draft, *, is_default: bool) -> bool:
    """False where it is there. A user's first is his default."""
    registry = draft.registry
    if draft.level < AdminLevel.OPERATOR:
        raise denied()
    if not (registry.has(Site(row.cluster)) and registry.has(User(row.user))):
        raise TurnedDown(
            Errno.ESLURM_INVALID_WCKEY,
            f"Cannot add the wckey: user '{row.user}' or cluster '{row.cluster}' does not exist",
        )
    if is_new := not registry.has(row):
        draft.change(Dbd.DBD_ADD_WCKEYS, row, id=registry.wckeys.get(row.key, row).id or draft.next_id(row.cluster))
    user = registry.users[row.user]
    if is_default or row.cluster not in user.default_wckeys:
        draft.put(user.with_(default_wckeys=user.default_wckeys | {row.cluster: row.name}))
    return is_new


def add_all(request: wire.DbdWckeys, draft: Draft) -> None:
    """DBD_ADD_WCKEYS."""
    for each in request.items or ():
        cluster, user = words([each.cluster, each.user])
        add(WcKey(cluster, user, name_of(each.name)), draft, is_default=each.is_def == 1)


def remove(cond: wire.DbWckeyCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_WCKEYS."""
    rows = chosen(cond, draft)
    for row in rows:
        user = draft.registry.users[row.user]
        rest = dict(each for each in user.default_wckeys.items() if each != (row.cluster, row.name))
        draft.put(user.with_(default_wckeys=rest))
        draft.change(Dbd.DBD_REMOVE_WCKEYS, row, deleted=True)
    return lines(map(line, rows))
