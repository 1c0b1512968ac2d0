"""Nodes that stay out of service even if they respond. Their reason survives outages and reboots."""

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.nodes import Node


@versioned
def is_drained_or_failing(cluster: Cluster, node: Node) -> bool:
    """Return whether the node has the DRAIN or FAIL flag."""
    return bool(node.flags & NodeFlag.DRAIN or node.flags & NodeFlag.FAIL)
