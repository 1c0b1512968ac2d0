"""Clusters, and the resources that are counted on them."""

from __future__ import annotations

from flurm.accounting import tres
from flurm.accounting.registry import associations, federations, shown, wckeys
from flurm.accounting.registry.draft import Draft, among, lines, listed, name_of
from flurm.core.records.registry import ROOT, Association, Site, next_tres, with_site
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd

__all__ = ["add", "add_tres", "get", "get_tres", "modify", "remove"]


def _chosen(cond: wire.DbClusterCond, draft: Draft) -> list[Site]:
    return [
        row
        for row in listed(draft.registry.sites, cond.with_deleted)
        if among(row.name, cond.cluster_list)
        and among(row.version, cond.rpc_version_list)
        and among(row.federation, cond.federation_list)
        and cond.classification in (0, row.classification)
        and (cond.flags == NO_VAL or cond.flags & row.flags)
    ]


def get(cond: wire.DbClusterCond, draft: Draft) -> list[wire.DbCluster]:
    """What the registry knows of them."""
    return [*map(shown.Shown(draft.registry).cluster, _chosen(cond, draft))]


def _update(action: int, row: Site, record: wire.DbCluster, draft: Draft) -> None:
    place = federations.place_asked_for(row, record, draft)
    draft.change(action, row, classification=record.classification or row.classification, **place)


def add(request: wire.DbdClusters, draft: Draft) -> None:
    """DBD_ADD_CLUSTERS."""
    for record in request.items or ():
        if not draft.registry.has(Site(name := name_of(record.name))):
            draft.registry = with_site(draft.registry, name)
            _update(Dbd.DBD_ADD_CLUSTERS, draft.registry.sites[name], record, draft)
            root = draft.registry.associations[Association(name, ROOT).key]
            associations.update(Dbd.DBD_ADD_ASSOCS, root, record.root_assoc, draft)


def modify(request: wire.DbdModifyClusters, draft: Draft) -> wire.DbdLines:
    """DBD_MODIFY_CLUSTERS."""
    rows = _chosen(request.cond, draft)
    for row in rows:
        _update(Dbd.DBD_MODIFY_CLUSTERS, row, request.rec, draft)
    return lines(row.name for row in rows)


def remove(cond: wire.DbClusterCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_CLUSTERS; their history stays."""
    rows = {row.name: row for row in _chosen(cond, draft)}
    places = [each for each in listed(draft.registry.associations) if each.cluster in rows]
    if in_the_way := associations.take_out(places, draft):
        return in_the_way
    for row in rows.values():
        wckeys.remove(wire.DbWckeyCond([row.name]), draft)
        draft.change(Dbd.DBD_REMOVE_CLUSTERS, row, deleted=True, host="", port=0, **federations.OUTSIDE)
    for each in listed(draft.registry.resources):
        draft.put(each.with_(allowed={name: part for name, part in each.allowed.items() if name not in rows}))
    return lines(rows)


def get_tres(cond: wire.DbTresCond, draft: Draft) -> wire.DbdTres:
    """DBD_GET_TRES."""
    found = [(row.name, shown.tres(row)) for row in sorted(draft.registry.tres.values(), key=lambda row: row.id)]
    return wire.DbdTres(
        [
            each
            for name, each in found
            if among(each.id, cond.id_list)
            and among(each.name, cond.name_list)
            and (among(each.type, cond.type_list) or among(name, cond.type_list))
        ]
    )


def add_tres(request: wire.DbdTres, draft: Draft) -> None:
    """DBD_ADD_TRES."""
    for record in request.items or ():
        name = tres.name(name_of(record.type), record.name)
        if name_of(name) and (new := next_tres(draft.registry, name)) is not None:
            draft.change(Dbd.DBD_ADD_TRES, new)
