"""Request handlers for clusters and trackable resources (TRES)."""

from flurm.accounting.registry import associations, federations, wckeys
from flurm.accounting.registry.transaction import RegistryTransaction, list_reply, validate_name
from flurm.bridge.accounting import to_wire
from flurm.bridge.accounting.name_filters import list_rows, matches_filter
from flurm.core.records.registry import ROOT, Association, ClusterRecord, new_tres, with_cluster
from flurm.slurm import tres
from flurm.slurm.step_usage import tres_record
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd


def _find_matching(cond: wire.DbClusterCond, txn: RegistryTransaction) -> list[ClusterRecord]:
    """Return the clusters that match a filter's names, versions, federations, classification and flags."""
    return [
        row
        for row in list_rows(txn.registry.sites, cond.with_deleted)
        if matches_filter(row.name, cond.cluster_list)
        and matches_filter(row.version, cond.rpc_version_list)
        and matches_filter(row.federation, cond.federation_list)
        and cond.classification in (0, row.classification)
        and (cond.flags == NO_VAL or cond.flags & row.flags)
    ]


def get(cond: wire.DbClusterCond, txn: RegistryTransaction) -> list[wire.DbCluster]:
    """Return the matching clusters as slurmdbd records, without their TRES, nodes or usage."""
    return [*map(to_wire.RegistryView(txn.registry, txn.version).cluster, _find_matching(cond, txn))]


def _update(action: int, row: ClusterRecord, record: wire.DbCluster, txn: RegistryTransaction) -> None:
    """Store a cluster with the classification and federation settings given in `record`."""
    membership = federations.requested_membership(row, record, txn)
    txn.update_row(action, row, classification=record.classification or row.classification, **membership)


def add(request: wire.DbdClusters, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_CLUSTERS: add each new cluster with its root association."""
    for record in request.items or ():
        if not txn.registry.has(ClusterRecord(name := validate_name(record.name))):
            txn.registry = with_cluster(txn.registry, name)
            _update(Dbd.DBD_ADD_CLUSTERS, txn.registry.sites[name], record, txn)
            root = txn.registry.associations[Association(name, ROOT).key]
            associations.update(Dbd.DBD_ADD_ASSOCS, root, record.root_assoc, txn)


def modify(request: wire.DbdModifyClusters, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_MODIFY_CLUSTERS: update the matching clusters and return their names."""
    rows = _find_matching(request.cond, txn)
    for row in rows:
        _update(Dbd.DBD_MODIFY_CLUSTERS, row, request.rec, txn)
    return list_reply(row.name for row in rows)


def remove(cond: wire.DbClusterCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_CLUSTERS: remove clusters with their associations and wckeys, but keep their history."""
    rows = {row.name: row for row in _find_matching(cond, txn) if not row.deleted}
    assocs = [item for item in list_rows(txn.registry.associations) if item.cluster in rows]
    if error_reply := associations.remove_rows(assocs, txn):
        return error_reply
    for row in rows.values():
        wckeys.remove(wire.DbWckeyCond([row.name]), txn)
        txn.update_row(Dbd.DBD_REMOVE_CLUSTERS, row, deleted=True, host="", port=0, **federations.NO_MEMBERSHIP)
    for item in list_rows(txn.registry.resources):
        txn.put(item.with_(allowed={name: share for name, share in item.allowed.items() if name not in rows}))
    return list_reply(rows)


def get_tres(cond: wire.DbTresCond, txn: RegistryTransaction) -> wire.DbdTres:
    """Handle DBD_GET_TRES: return the matching TRES, ordered by id."""
    records = [(row.name, tres_record(row)) for row in sorted(txn.registry.tres.values(), key=lambda row: row.id)]
    return wire.DbdTres(
        [
            record
            for name, record in records
            if matches_filter(record.id, cond.id_list)
            and matches_filter(record.name, cond.name_list)
            and (matches_filter(record.type, cond.type_list) or matches_filter(name, cond.type_list))
        ]
    )


def add_tres(request: wire.DbdTres, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_TRES: register the TRES that do not exist yet."""
    for record in request.items or ():
        name = tres.format_name(validate_name(record.type), record.name)
        if validate_name(name) and (new := new_tres(txn.registry, name)) is not None:
            txn.update_row(Dbd.DBD_ADD_TRES, new)
