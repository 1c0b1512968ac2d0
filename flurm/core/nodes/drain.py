"""Nodes that stay out of service even if they respond. Their reason survives outages and reboots."""

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.nodes import Node


@versioned
def is_drained_or_failing(cluster: Cluster, node: Node) -> bool:
    """Return whether the node has the DRAIN or FAIL flag."""
    return bool(node.flags & NodeFlag.DRAIN or node.flags & NodeFlag.FAIL)


def is_quarantined(cluster: Cluster, node: Node) -> bool:
    """Return whether quarantine has drained the node, and nothing has replaced that drain or its reason since."""
    record = cluster.quarantines.get(node.name)
    if record is None or not record.is_active or not node.flags & NodeFlag.DRAIN:
        return False
    return (node.reason or "").startswith(record.reason)  # A reboot appends to the reason.
