"""The nodes that could run a job if they were idle."""

from collections.abc import Callable
from functools import lru_cache

from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU, SHARED_GRES
from flurm.core.records.nodes import Node, Partition
from flurm.core.select import features
from flurm.core.select.demand import Demand, demand_of, features_of
from flurm.core.select.free_resources import NodeLayout
from flurm.core.select.node_share import idle_capacity
from flurm.core.select.request import ResourceRequest


def eligible_nodes(cluster: Cluster, request: ResourceRequest, partition: Partition) -> int:
    """Return the mask of the partition's nodes that could run part of a job if they were up and idle."""
    return eligible_for(NodeLayout(cluster), demand_of(cluster, request, partition), partition)


def eligible_for(layout: NodeLayout, demand: Demand, partition: Partition) -> int:
    """Return the mask of the partition's nodes that have the features and size that a demand needs."""
    mask, capacity_of = 0, idle_capacities(layout, demand)
    matching = 0 if demand.features else -1
    for variant in features.variants(demand.features) if demand.features else ():
        matching |= features.matching(variant.common, feature_masks(layout))
    for node, type_mask in layout.node_types:
        if (
            type_mask & partition.node_mask & matching
            and (not partition.features_required or set(partition.features_required) <= set(features_of(node)))
            and _is_big_enough(demand, node)
            and not (demand.needs_supervision and node.lacks_supervision)
            and (not demand.needs_runtime or node.image_support[_uses_gpus(demand)])
            and capacity_of(node) >= demand.min_node_cpus
        ):
            mask |= type_mask
    return mask & partition.node_mask & demand.allowed & ~demand.excluded


def _uses_gpus(demand: Demand) -> bool:
    return any(gres.name in (GPU, *SHARED_GRES) for gres in demand.gres)


@lru_cache(maxsize=4)
def feature_masks(layout: NodeLayout) -> dict[str, int]:
    """Return the mask of the nodes that have each active feature."""
    return features.masks_by_feature((features_of(node), type_mask) for node, type_mask in layout.node_types)


@lru_cache(maxsize=2)
def idle_capacities(layout: NodeLayout, demand: Demand) -> Callable[[Node], int]:
    """Return a memoized `idle_capacity` for the nodes of a layout, which the checks of one request share."""
    known: dict[int, int] = {}

    def capacity_of(node: Node) -> int:
        """Return the CPUs that the node can give to the job when it is idle."""
        if node.index not in known:
            known[node.index] = idle_capacity(demand, node)
        return known[node.index]

    return capacity_of


def _is_big_enough(demand: Demand, node: Node) -> bool:
    """Return whether an idle node meets a demand's per-node memory, disk and layout minimums."""
    return (
        node.tmp_disk_mib >= demand.tmp_disk_mib
        and (node.job_memory_mib >= demand.node_memory_mib or node.real_memory_mib <= 1)  # 1 means unset.
        and node.sockets >= demand.sockets
        and node.cores_per_socket >= demand.cores_per_socket
        and node.threads_per_core >= demand.threads_per_core
    )
