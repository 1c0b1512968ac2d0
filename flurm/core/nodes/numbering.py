"""Node indexes and partition membership.

Allocations, masks and partitions refer to nodes by index. A new node gets the next index, so nothing moves. Removing a
node shifts the following ones, and this module rewrites all references.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from immutables import Map

from flurm.core.compat.dispatch import versioned
from flurm.core.nodes.health.quarantine import forget_node
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.tables import put_node
from flurm.core.select.node_names import NodeListError, expand


def renumber_nodes(cluster: Cluster, names: list[str]) -> Cluster:
    """Reorder the nodes as in `names`, drop the others and rewrite the node indexes of all jobs."""
    order = tuple(names)
    if order[: len(cluster.node_order)] == cluster.node_order:
        return cluster.with_(node_order=order)
    new_index = {name: i for i, name in enumerate(order)}
    for name in {*cluster.node_failures, *cluster.quarantines}.difference(order):
        cluster = forget_node(cluster, name)
    index_map = {old: new_index[name] for old, name in enumerate(cluster.node_order) if name in new_index}
    placed = (job for job in cluster.jobs.values() if job.allocation or job.planned_nodes or job.completing)
    jobs = cluster.jobs.update({job.id: remap_job(cluster, job, index_map) for job in placed})
    nodes = Map({name: node.with_(index=new_index[name]) for name, node in cluster.nodes.items() if name in new_index})
    rebooting = Map({name: value for name, value in cluster.rebooting.items() if name in new_index})
    planned = Map({job_id: 0 for job_id in cluster.planned if jobs[job_id].planned_nodes})
    return cluster.with_(jobs=jobs, nodes=nodes, node_order=order, rebooting=rebooting, planned=planned)


@versioned
def remap_job(cluster: Cluster, job: Job, index_map: Mapping[int, int]) -> Job:
    """Rewrite a job's node indexes by the old-to-new `index_map`.

    Its resources on removed nodes are set aside in `Allocation.deleted_shares`.
    """

    def remap_mask(mask: int) -> int:
        """Convert a node bitmask to the new node indexes, dropping removed nodes."""
        return sum(1 << index_map[old] for old in bit_indexes(mask) if old in index_map)

    job = job.with_(
        planned_nodes=remap_mask(job.planned_nodes),
        completing=remap_mask(job.completing),
        prolog_nodes=remap_mask(job.prolog_nodes),
        prolog_accepted=remap_mask(job.prolog_accepted),
    )
    if job.allocation is None:
        return job
    shares = (share.with_(node=index_map[share.node]) for share in job.allocation.shares if share.node in index_map)
    removed = (
        *job.allocation.deleted_shares,
        *(share for share in job.allocation.shares if share.node not in index_map),
    )
    ordered = tuple(sorted(shares, key=lambda share: share.node))
    return job.with_(allocation=job.allocation.with_(shares=ordered, deleted_shares=removed))


def recompute_partitions(cluster: Cluster, now_s: int) -> Cluster:
    """Recompute every partition's node mask after nodes are added, removed or changed."""
    partitions, dynamic_index = cluster.partitions, index_dynamic_nodes(cluster)
    for partition in list(partitions.values()):
        mask = compute_partition_mask(cluster, partition, dynamic_index)
        if mask != partition.node_mask:
            partitions = partitions.set(partition.name, partition.with_(node_mask=mask))
    return cluster.with_(
        partitions=partitions,
        shape_version=cluster.shape_version + 1,
        nodes_changed_s=now_s,
        partitions_changed_s=now_s,
    )


def put_node_with_features(cluster: Cluster, node: Node, now_s: int) -> Cluster:
    """Store a node, and invalidate the scheduler's node layout if its active features or topology changed."""
    before = cluster.nodes[node.name]
    is_same = node.active_features == before.active_features and node.topology == before.topology
    cluster = put_node(cluster, node)
    return cluster if is_same else cluster.with_(shape_version=cluster.shape_version + 1, nodes_changed_s=now_s)


class DynamicNodeIndex(NamedTuple):
    """The names of dynamic nodes, by the partition or feature through which they join partitions."""

    by_partition: Mapping[str, list[str]]
    """By the partitions that the nodes themselves name."""
    by_feature: Mapping[str, list[str]]


def index_dynamic_nodes(cluster: Cluster) -> DynamicNodeIndex:
    """Index dynamic nodes by partition and feature in one pass, for use with any number of partitions."""
    index = DynamicNodeIndex(defaultdict(list), defaultdict(list))
    for node in cluster.nodes.values():
        for name in node.partitions:
            index.by_partition[name].append(node.name)
        for feature in node.features if is_dynamic(node) else ():
            index.by_feature[feature].append(node.name)
    return index


def compute_partition_mask(cluster: Cluster, partition: Partition, dynamic_index: DynamicNodeIndex) -> int:
    """Return the mask of a partition's existing listed nodes and its dynamic members."""
    if partition.nodes.upper() == "ALL":
        return (1 << len(cluster.node_order)) - 1
    try:
        names = expand(partition.nodes) if partition.nodes and partition.nodes != "(null)" else []
    except NodeListError:
        names = []
    by_features = (name for feature in partition.dynamic_features for name in dynamic_index.by_feature.get(feature, ()))
    listed = (name for name in names if name in cluster.nodes)
    return cluster.mask_of([*listed, *dynamic_index.by_partition.get(partition.name, ()), *by_features])


def is_dynamic(node: Node) -> bool:
    """Return whether the node joined or was created at run time instead of being configured."""
    return bool(node.flags & NodeFlag.DYNAMIC_NORM)
