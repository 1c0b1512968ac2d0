"""Request handlers for federations and for a cluster's membership: its id, state and features."""

from collections.abc import Iterable

from flurm.accounting.registry.qos import apply_flag_changes
from flurm.accounting.registry.transaction import RegistryTransaction, list_reply, validate_name
from flurm.bridge.accounting.name_filters import list_rows, lowercase_names, matches_filter
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import MAX_FEDERATION_MEMBERS, ClusterRecord, Federation
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import FederationState
from protocol.errno import Errno

NO_MEMBERSHIP = {"federation": "", "fed_id": 0, "fed_state": int(FederationState.NA)}
"""The membership fields of a cluster that is in no federation."""


def _find_matching(cond: wire.DbFederationCond, txn: RegistryTransaction) -> list[Federation]:
    """Return the federations that match a sacctmgr filter's names and member clusters."""
    with_cluster = {
        cluster.federation
        for cluster in list_rows(txn.registry.sites)
        if matches_filter(cluster.name, cond.cluster_list)
    }
    return [
        row
        for row in list_rows(txn.registry.federations)
        if matches_filter(row.name, cond.federation_list) and (row.name in with_cluster or not cond.cluster_list)
    ]


def get(cond: wire.DbFederationCond, txn: RegistryTransaction) -> wire.DbdFederations:
    """Handle DBD_GET_FEDERATIONS: return the matching federations with all their clusters."""
    return wire.DbdFederations([*map(RegistryView(txn.registry, txn.version).federation, _find_matching(cond, txn))])


def add(request: wire.DbdFederations, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_FEDERATIONS: add federations, or update those that exist."""
    for record in request.items or ():
        row = Federation(validate_name(record.name))
        _update(Dbd.DBD_ADD_FEDERATIONS, txn.registry.federations[row.name] if txn.registry.has(row) else row,
                record, txn)  # fmt: skip


def modify(request: wire.DbdModifyFederations, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_MODIFY_FEDERATIONS: update the matching federations and return their names."""
    rows = _find_matching(request.cond, txn)
    if rows[1:] and request.rec.cluster_list:
        raise PersistentRpcError(Errno.ESLURM_FED_CLUSTER_MULTIPLE_ASSIGNMENT)
    for row in rows:
        _update(Dbd.DBD_MODIFY_FEDERATIONS, row, request.rec, txn)
    return list_reply(row.name for row in rows)


def remove(cond: wire.DbFederationCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_FEDERATIONS. The member clusters become standalone."""
    rows = _find_matching(cond, txn)
    for row in rows:
        txn.put(*(cluster.with_(**NO_MEMBERSHIP) for cluster in txn.registry.members_of(row.name)))
        txn.update_row(Dbd.DBD_REMOVE_FEDERATIONS, row, deleted=True)
    return list_reply(row.name for row in rows)


def requested_membership(row: ClusterRecord, record: wire.DbCluster, txn: RegistryTransaction) -> dict[str, object]:
    """Return the federation fields that an add or modify request sets on a cluster."""
    values = {} if record.fed_name is None else _membership_changes(ascii_lower(record.fed_name), row, txn)
    if record.fed_state != NO_VAL:
        values["fed_state"] = int(record.fed_state)
    if record.fed_feature_list is not None:
        values["features"] = tuple(
            _apply_list_changes(row.features, (feature for feature in record.fed_feature_list if feature))
        )
    return values


def _update(action: int, row: Federation, record: wire.DbFederation, txn: RegistryTransaction) -> None:
    """Store a federation with the flags and member clusters given in `record`."""
    txn.update_row(action, row, flags=apply_flag_changes(row.flags, int(record.flags)))
    if record.cluster_list is None:
        return
    members = txn.registry.members_of(row.name)
    names = _apply_list_changes(
        (cluster.name for cluster in members), lowercase_names([cluster.name for cluster in record.cluster_list])
    )
    for cluster in members:
        if cluster.name not in names:
            txn.update_row(Dbd.DBD_MODIFY_CLUSTERS, cluster, **NO_MEMBERSHIP)
    for name in names:
        if not txn.registry.has(ClusterRecord(name)):
            raise PersistentRpcError(Errno.ESLURM_INVALID_CLUSTER_NAME, f"There is no cluster {name}")
        if membership := _membership_changes(row.name, txn.registry.sites[name], txn):
            txn.update_row(Dbd.DBD_MODIFY_CLUSTERS, txn.registry.sites[name], **membership)


def _membership_changes(federation: str, row: ClusterRecord, txn: RegistryTransaction) -> dict[str, object]:
    """Return the field changes that move a cluster into `federation`, or out of any if it is empty.

    A new member gets the lowest free id. An existing member keeps its id.
    """
    if not federation:
        return dict(NO_MEMBERSHIP)
    if federation == row.federation:
        return {}
    if not txn.registry.has(Federation(federation)):
        raise PersistentRpcError(Errno.ESLURM_BAD_NAME, f"There is no federation {federation}")
    free = set(range(1, MAX_FEDERATION_MEMBERS + 1)) - {
        cluster.fed_id for cluster in txn.registry.members_of(federation)
    }
    if not free:
        raise PersistentRpcError(Errno.ESLURM_FED_CLUSTER_MAX_CNT)
    return {"federation": federation, "fed_id": min(free), "fed_state": int(FederationState.ACTIVE)}


def _apply_list_changes(before: Iterable[str], changes: Iterable[str]) -> list[str]:
    """Apply `+name` and `-name` changes to a list. Unsigned names, or no names at all, replace the list."""
    changes = [change for change in changes if change]
    names = dict.fromkeys(before if changes and all(change[0] in "+-" for change in changes) else ())
    for change in changes:
        if change[0] == "-":
            names.pop(change[1:], None)
        else:
            names[change.removeprefix("+")] = None
    return list(names)
