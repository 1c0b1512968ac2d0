"""Which nodes could serve a demand, were they idle."""

from functools import lru_cache

from flurm.core.places import features
from flurm.core.places.demand import Demand, demand_of, features_of
from flurm.core.places.free import Layout
from flurm.core.places.offers import most_cpus
from flurm.core.places.wanted import Wanted
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node, Partition


def eligible_nodes(cluster: Cluster, wanted: Wanted, partition: Partition) -> int:
    """The nodes of the partition, as a mask, any of which could serve the job once it is idle and up."""
    return eligible_for(Layout(cluster), demand_of(cluster, wanted, partition), partition)


def eligible_for(layout: Layout, demand: Demand, partition: Partition) -> int:
    """`eligible_nodes` for a demand: those with all features of the partition and a variant of the job's."""
    mask = 0
    wanted = 0 if demand.features else -1
    for variant in features.variants(demand.features) if demand.features else ():
        wanted |= features.matching(variant.every, feature_masks(layout))
    for node, alike in layout.kinds:
        if (
            alike & partition.node_mask & wanted
            and set(partition.features_required) <= set(features_of(node))
            and is_big_enough(demand, node)
        ):
            mask |= alike
    return mask & partition.node_mask & ~demand.excluded


@lru_cache(maxsize=4)
def feature_masks(layout: Layout) -> dict[str, int]:
    """Return the mask of the nodes that have each active feature."""
    return features.masks_by_feature((features_of(node), alike) for node, alike in layout.kinds)


def is_big_enough(demand: Demand, node: Node) -> bool:
    """Whether the node, when idle, gives the floor of CPUs with their memory, and has the shape asked for."""
    return (
        node.tmp_disk_mib >= demand.tmp_disk_mib
        and (node.job_memory_mib >= demand.node_memory_mib or node.real_memory_mib <= 1)  # 1: nobody has said
        and node.sockets >= demand.sockets
        and node.cores_per_socket >= demand.cores_per_socket
        and node.threads_per_core >= demand.threads_per_core
        and most_cpus(demand, node) >= demand.floor
    )
