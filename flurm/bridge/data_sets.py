"""The leader's handlers of the requests in `protocol.data_sets`. They store no files."""

from msgspec.structs import replace

from flurm.bridge.authorization import is_hidden_from_caller
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.core import commands as c
from flurm.core.compat.capabilities import supports_leftovers
from flurm.core.effects import Done, Rejected
from flurm.core.outcome import is_administrator
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.storage import DataVersion
from flurm.core.storage import damaged_disks, data_sets, full_disks, leftovers, upkeep
from protocol import data_sets as wire
from protocol.constants import PrivateData
from protocol.extensions import encode_reply

IDLE_INTERVAL_S, BUSY_INTERVAL_S = 5.0, 1.0
BUSY_S = 60
"""For this long after a version has changed, nodes report more often, because `flurm data put` waits for them."""
MAX_REPORTS_PER_S = 20


def refuse_if_unsupported(cluster: Cluster, feature: str) -> Rejected | None:
    """Return the rejection of a feature that needs data sets or inputs, or None if the cluster has them."""
    if cluster.settings.has_lab_defaults:
        return None
    return Rejected(Refusal.NOT_SUPPORTED, f"{feature} needs a cluster without a slurm.conf")


def list_data(cluster: Cluster, user: str, of_all_users: bool) -> wire.DataListing:
    """Return a user's data sets and the shared ones, or those of all users, which only an administrator may see."""
    versions = cluster.data_versions.values() if of_all_users else data_sets.visible_to(cluster, user)
    listed = [_describe(cluster, version) for version in versions if not version.is_removed]
    nodes = [name for name in cluster.node_order if upkeep.is_up(cluster, name)]
    return wire.DataListing(user, listed, nodes, len({upkeep.machine_of(cluster, name) for name in nodes}))


def handle_request(request: wire.DataRequest, context: Context) -> RpcResponse | Action:
    """Handle a request of `flurm data`."""
    cluster, now_s, user = context.cluster, context.now_s, context.user_name(context.uid)
    if refusal := refuse_if_unsupported(cluster, "`flurm data`"):
        return refusal
    if not user:
        return Rejected(Refusal.USER_ID_MISSING, f"data sets belong to user names, and uid {context.uid} has none")
    match request:
        case wire.ListData(of_all_users=True) if not is_administrator(cluster, context.uid):
            return Rejected(Refusal.ACCESS_DENIED, "only an administrator may list the data sets of all users")
        case wire.ListData(of_all_users):
            return encode_reply(list_data(cluster, user, of_all_users))
        case wire.BeginUpload(node=node) if node not in cluster.nodes:
            return Rejected(Refusal.INVALID_ARGUMENT, "the node for the upload does not exist")
        case wire.BeginUpload(version_id, name, node, size, files, is_shared):
            upload = DataVersion(version_id, user, name, is_shared=is_shared, size=size, files=files, holders=(node,))
            return to_job_manager(c.BeginUpload(upload, now_s=now_s))
        case wire.PublishUpload(version_id, digest):
            return to_job_manager(c.PublishUpload(version_id, user, digest, now_s=now_s))
        case wire.AbandonUpload(version_id):
            uploads = [each for each in data_sets.owned_by(cluster, user) if each.id == version_id and not each.number]
            revisions = tuple((each, each.with_(is_removed=True)) for each in uploads)
            return to_job_manager(c.ReviseDataVersions(revisions, now_s=now_s))
        case wire.RemoveData(owner, name, number):
            return to_job_manager(c.RemoveData(owner or user, name, number, context.uid, user, now_s=now_s))


def handle_node_request(request: wire.StorageRequest, context: Context) -> RpcResponse | Action:
    """Answer a node's question about a version, or act on its report."""
    cluster, now_s = context.cluster, context.now_s
    if refusal := refuse_if_unsupported(cluster, "a data set"):
        return refusal
    if isinstance(request, wire.FindVersion):
        version = cluster.data_versions.get(request.id)
        if version is None or (version.is_removed and not (version.number and version.holders)):
            return encode_reply(None)
        return encode_reply(_describe(cluster, version, for_daemon=True))
    if (node := cluster.nodes.get(request.node)) is None:
        return Rejected(Refusal.INVALID_NODE_NAME)
    if isinstance(request, wire.ListUsedVersions):
        return encode_reply(sorted(data_sets.used_by(cluster, (*node.jobs, *node.completing_jobs, *node.lost))))
    if node.facts and not upkeep.fetches_inputs(cluster, node):
        return to_job_manager(c.RecordInputSupport(node.name, node.facts.daemon_start_s, now_s=now_s))
    free_bytes = {(uid, path): free for uid, path, free in request.free}
    if ended := tuple(full_disks.find_ended(cluster, request.node, free_bytes, now_s)):
        return to_job_manager(c.EndShortages(ended, now_s=now_s))
    if full_disks.has_spool_recovered(cluster, node, request.spool_free_bytes, now_s):
        return to_job_manager(c.UpdateNode(0, node.name, "undrain", now_s=now_s))
    if request.damage != cluster.damaged_disks.get(node.name, ""):
        return to_job_manager(c.RecordDamagedDisk(node.name, request.damage, now_s=now_s))
    if request.leftovers != cluster.leftovers.get(node.name, "") and supports_leftovers(cluster):
        return to_job_manager(c.RecordLeftovers(node.name, request.leftovers, now_s=now_s))
    holdings = upkeep.Holdings(request.node, request.digests, request.room_bytes, request.declined)
    if revisions := upkeep.revise(cluster, holdings, now_s):
        return to_job_manager(c.ReviseDataVersions(tuple(revisions), now_s=now_s))
    return encode_reply(_orders_for(request.node, request.cached, context))


def _orders_for(node: str, cached: list[str], context: Context) -> wire.StorageOrders:
    cluster, versions = context.cluster, list(context.cluster.data_versions.values())
    watch = [
        wire.WatchedDisk(
            uid, each.group_id, context.user_name(uid) or "", each.disk.path, each.disk.needed_bytes,
            sorted(data_sets.used_by(cluster, [each.job_id])),
        )
        for uid, each in full_disks.shortages_on(cluster, node)
    ]  # fmt: skip
    is_busy = any(context.now_s - version.created_s < BUSY_S for version in versions)
    return wire.StorageOrders(
        interval_s=max(BUSY_INTERVAL_S if is_busy else IDLE_INTERVAL_S, len(cluster.nodes) / MAX_REPORTS_PER_S),
        copy=next((_describe(cluster, each, for_daemon=True) for each in versions if each.copying_to == node), None),
        discard=[version.id for version in versions if node in version.discarding],
        uploads=[version.id for version in versions if not version.number and node in version.holders],
        evict=sorted(set(cached) - {version.id for version in versions if not version.is_removed}),
        watch=watch,
    )


def _describe(cluster: Cluster, version: DataVersion, *, for_daemon: bool = False) -> wire.VersionInfo:
    holders = [
        wire.Holder(name, upkeep.is_up(cluster, name), _address_of(node) if for_daemon else None)
        for name in version.holders
        if (node := cluster.nodes.get(name))
    ]
    fields = {name: getattr(version, name) for name in wire.VersionInfo.__struct_fields__}
    return replace(wire.VersionInfo(**fields), holders=holders)


def _address_of(node: Node) -> tuple[str, int]:
    return node.address or node.hostname or node.name, node.port


def list_full_disks(request: wire.ListFullDisks, context: Context) -> RpcResponse:
    """Answer with the nodes that have no room for jobs, for `flurm status`."""
    return encode_reply(full_disks.full_nodes(context.cluster))


def list_damaged_disks(request: wire.ListDamagedDisks, context: Context) -> RpcResponse:
    """Answer with the nodes that have found stored files damaged, for `flurm status`."""
    return encode_reply(damaged_disks.describe(context.cluster, context.now_s))


def list_leftovers(request: wire.ListLeftovers, context: Context) -> RpcResponse:
    """Answer with what ended jobs have left in /dev/shm, unless the caller may not see whose jobs have run."""
    is_hidden = is_hidden_from_caller(context, PrivateData.JOBS)
    return encode_reply({} if is_hidden else leftovers.describe(context.cluster))


def record_damaged_snapshots(request: wire.ReportDamagedSnapshots, context: Context) -> RpcResponse | Action:
    """Record what a controller has found, unless that is known."""
    known = damaged_disks.describe(context.cluster, context.now_s).get(f"controller {request.controller}")
    if known == request.text:
        return Done()
    until_s = context.now_s + wire.DAMAGE_SHOWN_S
    return to_job_manager(c.RecordDamagedDisk(request.controller, request.text, until_s, now_s=context.now_s))
