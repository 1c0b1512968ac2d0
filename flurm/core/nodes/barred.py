"""Nodes that are kept out of service whether they answer or not. Their reason outlives silence and reboots."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.nodes import Node


def is_barred(cluster: Cluster, node: Node) -> bool:
    """Whether it is drained or failing."""
    return bool(node.flags & NodeFlag.DRAIN or (node.flags & NodeFlag.FAIL and cluster.machine_version >= 2))
