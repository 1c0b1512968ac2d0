"""Federations, and the place that a cluster has in one: its number, its state and its features."""

from __future__ import annotations

from collections.abc import Iterable

from flurm.accounting.registry.draft import Draft, among, lines, listed, name_of, words
from flurm.accounting.registry.qos import changed_flags
from flurm.accounting.registry.shown import Shown
from flurm.core.records.case import lowered
from flurm.core.records.registry import MOST_MEMBERS, Federation, Site
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import FederationState
from protocol.errno import Errno

__all__ = ["OUTSIDE", "add", "get", "modify", "place_asked_for", "remove"]

OUTSIDE = {"federation": "", "fed_id": 0, "fed_state": int(FederationState.NA)}
"""The place of a cluster that is in none."""


def _chosen(cond: wire.DbFederationCond, draft: Draft) -> list[Federation]:
    having = {each.federation for each in listed(draft.registry.sites) if among(each.name, cond.cluster_list)}
    return [
        row
        for row in listed(draft.registry.federations)
        if among(row.name, cond.federation_list) and (row.name in having or not cond.cluster_list)
    ]


def get(cond: wire.DbFederationCond, draft: Draft) -> wire.DbdFederations:
    """DBD_GET_FEDERATIONS, each with all its clusters."""
    return wire.DbdFederations([*map(Shown(draft.registry).federation, _chosen(cond, draft))])


def add(request: wire.DbdFederations, draft: Draft) -> None:
    """DBD_ADD_FEDERATIONS."""
    for record in request.items or ():
        row = Federation(name_of(record.name))
        _update(Dbd.DBD_ADD_FEDERATIONS, draft.registry.federations[row.name] if draft.registry.has(row) else row,
                record, draft)  # fmt: skip


def modify(request: wire.DbdModifyFederations, draft: Draft) -> wire.DbdLines:
    """DBD_MODIFY_FEDERATIONS."""
    rows = _chosen(request.cond, draft)
    if rows[1:] and request.rec.cluster_list:
        raise TurnedDown(Errno.ESLURM_FED_CLUSTER_MULTIPLE_ASSIGNMENT)
    for row in rows:
        _update(Dbd.DBD_MODIFY_FEDERATIONS, row, request.rec, draft)
    return lines(row.name for row in rows)


def remove(cond: wire.DbFederationCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_FEDERATIONS; their clusters go on alone."""
    rows = _chosen(cond, draft)
    for row in rows:
        draft.put(*(each.with_(**OUTSIDE) for each in draft.registry.members_of(row.name)))
        draft.change(Dbd.DBD_REMOVE_FEDERATIONS, row, deleted=True)
    return lines(row.name for row in rows)


def place_asked_for(row: Site, record: wire.DbCluster, draft: Draft) -> dict[str, object]:
    """The values that a cluster gets of a record which adds or changes it."""
    values = {} if record.fed_name is None else _place_in(lowered(record.fed_name), row, draft)
    if record.fed_state != NO_VAL:
        values["fed_state"] = int(record.fed_state)
    if record.fed_feature_list is not None:
        values["features"] = tuple(_changed(row.features, (each for each in record.fed_feature_list if each)))
    return values


def _update(action: int, row: Federation, record: wire.DbFederation, draft: Draft) -> None:
    draft.change(action, row, flags=changed_flags(row.flags, int(record.flags)))
    if record.cluster_list is None:
        return
    members = draft.registry.members_of(row.name)
    names = _changed((each.name for each in members), words([each.name for each in record.cluster_list]))
    for each in members:
        if each.name not in names:
            draft.change(Dbd.DBD_MODIFY_CLUSTERS, each, **OUTSIDE)
    for name in names:
        if not draft.registry.has(Site(name)):
            raise TurnedDown(Errno.ESLURM_INVALID_CLUSTER_NAME, f"There is no cluster {name}")
        if place := _place_in(row.name, draft.registry.sites[name], draft):
            draft.change(Dbd.DBD_MODIFY_CLUSTERS, draft.registry.sites[name], **place)


def _place_in(federation: str, row: Site, draft: Draft) -> dict[str, object]:
    """Who joins gets the lowest number that is free; who is there already keeps his."""
    if not federation:
        return dict(OUTSIDE)
    if federation == row.federation:
        return {}
    if not draft.registry.has(Federation(federation)):
        raise TurnedDown(Errno.ESLURM_BAD_NAME, f"There is no federation {federation}")
    free = set(range(1, MOST_MEMBERS + 1)) - {each.fed_id for each in draft.registry.members_of(federation)}
    if not free:
        raise TurnedDown(Errno.ESLURM_FED_CLUSTER_MAX_CNT)
    return {"federation": federation, "fed_id": min(free), "fed_state": int(FederationState.ACTIVE)}


def _changed(before: Iterable[str], given: Iterable[str]) -> list[str]:
    """Names with `+` or `-` before them change a list; any others, or none at all, take its place."""
    given = [each for each in given if each]
    names = dict.fromkeys(before if given and all(each[0] in "+-" for each in given) else ())
    for each in given:
        if each[0] == "-":
            names.pop(each[1:], None)
        else:
            names[each.removeprefix("+")] = None
    return list(names)
