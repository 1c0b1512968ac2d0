"""Request handlers for licenses shared between clusters. Each cluster is allowed a percentage or a count."""

from flurm.accounting.registry.qos import apply_flag_changes
from flurm.accounting.registry.transaction import RegistryTransaction, list_reply, validate_name
from flurm.bridge.accounting import to_wire
from flurm.bridge.accounting.name_filters import list_rows, lowercase_names, matches_filter
from flurm.core.records.registry import SharedResource
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL16
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import ResourceFlag
from protocol.errno import Errno
from protocol.versions import Version


def _matches_name_and_server(row: SharedResource, cond: wire.DbResCond) -> bool:
    """Return whether the resource's `name@server` matches the filter.

    A second `@` usually belongs to the server, as in `27000@host`, but may belong to the name.
    """
    splits = row.name.partition("@"), row.name.rpartition("@")
    return any(
        matches_filter(name, cond.name_list) and matches_filter(server, cond.server_list) for name, _, server in splits
    )


def _find_matching(cond: wire.DbResCond, txn: RegistryTransaction) -> list[tuple[SharedResource, list[str]]]:
    """Return each `sacctmgr` resource (shared license) that matches, with its matching clusters."""
    matches = [
        (
            row,
            [
                c
                for c in sorted(row.allowed)
                if matches_filter(c, cond.cluster_list) and matches_filter(row.allowed[c], cond.allowed_list)
            ],
        )
        for row in sorted(list_rows(txn.registry.resources, cond.with_deleted), key=lambda row: row.id)
        if _matches_name_and_server(row, cond)
        and matches_filter(row.id, cond.id_list)
        and matches_filter(row.manager, cond.manager_list)
        and matches_filter(row.description, cond.description_list)
    ]
    return [(row, clusters) for row, clusters in matches if clusters or not (cond.cluster_list or cond.allowed_list)]


def get(cond: wire.DbResCond, txn: RegistryTransaction) -> wire.DbdResources:
    """Handle DBD_GET_RES: return the matching resources.

    If `with_clusters` is 1, resources without a cluster are omitted. sacctmgr sends 2 before adding one.
    """
    matches = [(row, clusters) for row, clusters in _find_matching(cond, txn) if clusters or cond.with_clusters != 1]
    return wire.DbdResources(
        [to_wire.resource_record(row, clusters if cond.with_clusters else None) for row, clusters in matches]
    )


def _update(
    action: int, row: SharedResource, record: wire.DbRes, allowed: dict[str, int], txn: RegistryTransaction
) -> None:
    """Store a resource with the changes in `record` and the cluster shares in `allowed`, rejecting overallocation."""
    count, flags = (
        row.count if record.count == NO_VAL else record.count,
        apply_flag_changes(row.flags, int(record.flags)),
    )
    if sum((row.allowed | allowed).values()) > (count if flags & ResourceFlag.ABSOLUTE else 100):
        raise PersistentRpcError(Errno.ESLURM_OVER_ALLOCATE)
    txn.update_row(
        action,
        row.with_(updated_s=txn.now_s),
        count=count,
        flags=flags,
        description=record.description or row.description,
        manager=record.manager or row.manager,
        last_consumed=row.last_consumed if record.last_consumed == NO_VAL else record.last_consumed,
        allowed=row.allowed | allowed,
    )


def add(request: wire.DbdResources, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_RES: add a resource, or add clusters to an existing one."""
    for record in request.items or ():
        existing = txn.registry.resources
        row = next((item for item in list_rows(existing) if item.id == record.id), None)
        if row is None:
            name = f"{validate_name(record.name)}@{validate_name(record.server or 'slurmdb')}"
            row = SharedResource(name, max((item.id for item in existing.values()), default=0) + 1)
            row = existing[name] if txn.registry.has(row) else row
        shares = {
            validate_name(item.cluster): item.allowed or item.percent_allowed for item in record.clus_res_list or ()
        }
        _update(Dbd.DBD_ADD_RES, row, record, shares, txn)


def _format_changes(row: SharedResource, clusters: list[str], *, whole_resource: bool) -> list[str]:
    """Return sacctmgr's output lines for a changed resource and its clusters."""
    return [*([row.name] if whole_resource else []), *(f"Cluster - {cluster}\t- {row.name}" for cluster in clusters)]


def modify(request: wire.DbdModifyResources, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_MODIFY_RES: update the matching resources or their cluster shares."""
    record, output = request.rec, []
    share, unset = (record.allocated, NO_VAL) if txn.version >= Version.V23_02 else (record.percent_used, NO_VAL16)
    for row, clusters in _find_matching(request.cond, txn):
        _update(Dbd.DBD_MODIFY_RES, row, record, {} if share == unset else dict.fromkeys(clusters, share), txn)
        output += _format_changes(row, clusters, whole_resource=share == unset)
    return list_reply(output)


def remove(cond: wire.DbResCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_RES: remove resources from the named clusters, or entirely if none is named."""
    output, whole_resource = [], not lowercase_names(cond.cluster_list)
    for row, clusters in _find_matching(cond, txn):
        remaining = {name: share for name, share in row.allowed.items() if name not in clusters}
        txn.update_row(Dbd.DBD_REMOVE_RES, row, allowed=remaining, deleted=whole_resource)
        output += _format_changes(row, clusters, whole_resource=whole_resource)
    return list_reply(output)
