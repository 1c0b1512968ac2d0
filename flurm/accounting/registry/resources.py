"""Licenses that clusters share: each is allowed a percentage of them, or a number."""

from __future__ import annotations

from flurm.accounting.registry import shown
from flurm.accounting.registry.draft import Draft, among, lines, listed, name_of, words
from flurm.accounting.registry.qos import changed_flags
from flurm.core.records.registry import SharedResource
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL16
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import ResourceFlag
from protocol.errno import Errno
from protocol.versions import Version

__all__ = ["add", "get", "modify", "remove"]


def _is_named(row: SharedResource, cond: wire.DbResCond) -> bool:
    """A second @ is the server's as a rule, as in 27000@host, but may be the name's."""
    readings = row.name.partition("@"), row.name.rpartition("@")
    return any(among(name, cond.name_list) and among(server, cond.server_list) for name, _, server in readings)


def _chosen(cond: wire.DbResCond, draft: Draft) -> list[tuple[SharedResource, list[str]]]:
    """Each with those of its clusters that are meant."""
    found = [
        (
            row,
            [
                c
                for c in sorted(row.allowed)
                if among(c, cond.cluster_list) and among(row.allowed[c], cond.allowed_list)
            ],
        )
        for row in sorted(listed(draft.registry.resources, cond.with_deleted), key=lambda row: row.id)
        if _is_named(row, cond)
        and among(row.id, cond.id_list)
        and among(row.manager, cond.manager_list)
        and among(row.description, cond.description_list)
    ]
    return [(row, clusters) for row, clusters in found if clusters or not (cond.cluster_list or cond.allowed_list)]


def get(cond: wire.DbResCond, draft: Draft) -> wire.DbdResources:
    """DBD_GET_RES: where `with_clusters` is 1 only those that have one; sacctmgr asks with 2 before it adds."""
    found = [(row, its) for row, its in _chosen(cond, draft) if its or cond.with_clusters != 1]
    return wire.DbdResources([shown.resource(row, its if cond.with_clusters else None) for row, its in found])


def _update(action: int, row: SharedResource, record: wire.DbRes, allowed: dict[str, int], draft: Draft) -> None:
    count, flags = row.count if record.count == NO_VAL else record.count, changed_flags(row.flags, int(record.flags))
    if sum((row.allowed | allowed).values()) > (count if flags & ResourceFlag.ABSOLUTE else 100):
        raise TurnedDown(Errno.ESLURM_OVER_ALLOCATE)
    draft.change(
        action,
        row.with_(updated_s=draft.now_s),
        count=count,
        flags=flags,
        description=record.description or row.description,
        manager=record.manager or row.manager,
        last_consumed=row.last_consumed if record.last_consumed == NO_VAL else record.last_consumed,
        allowed=row.allowed | allowed,
    )


def add(request: wire.DbdResources, draft: Draft) -> None:
    """DBD_ADD_RES: a new one, or further clusters for one."""
    for record in request.items or ():
        known = draft.registry.resources
        row = next((each for each in listed(known) if each.id == record.id), None)
        if row is None:
            name = f"{name_of(record.name)}@{name_of(record.server or 'slurmdb')}"
            row = SharedResource(name, max((each.id for each in known.values()), default=0) + 1)
            row = known[name] if draft.registry.has(row) else row
        parts = {name_of(each.cluster): each.allowed or each.percent_allowed for each in record.clus_res_list or ()}
        _update(Dbd.DBD_ADD_RES, row, record, parts, draft)


def _said(row: SharedResource, clusters: list[str], *, is_whole: bool) -> list[str]:
    return [*([row.name] if is_whole else []), *(f"Cluster - {each}\t- {row.name}" for each in clusters)]


def modify(request: wire.DbdModifyResources, draft: Draft) -> wire.DbdLines:
    """DBD_MODIFY_RES."""
    record, said = request.rec, []
    part, none = (record.allocated, NO_VAL) if draft.version >= Version.V23_02 else (record.percent_used, NO_VAL16)
    for row, clusters in _chosen(request.cond, draft):
        _update(Dbd.DBD_MODIFY_RES, row, record, {} if part == none else dict.fromkeys(clusters, part), draft)
        said += _said(row, clusters, is_whole=part == none)
    return lines(said)


def remove(cond: wire.DbResCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_RES: from some clusters, or altogether."""
    said, is_whole = [], not words(cond.cluster_list)
    for row, clusters in _chosen(cond, draft):
        rest = {name: part for name, part in row.allowed.items() if name not in clusters}
        draft.change(Dbd.DBD_REMOVE_RES, row, allowed=rest, deleted=is_whole)
        said += _said(row, clusters, is_whole=is_whole)
    return lines(said)
