"""The limit on powered nodes (SlurmctldParameters=max_powered_nodes)."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState


class PoweredNodeLimit:
    """The set of nodes that are or will be powered up, checked against max_powered_nodes."""

    def __init__(self, cluster: Cluster) -> None:
        """Read max_powered_nodes and, if it is set, collect the nodes that are on or about to power up."""
        self._max_nodes = cluster.settings.power.max_powered_nodes if cluster.settings.power is not None else None
        self._powered = 0
        for node in cluster.nodes.values() if self._max_nodes is not None else ():
            if node.state is not NodeState.FUTURE and (
                not node.is_powered_off or node.jobs or node.flags & NodeFlag.POWER_UP
            ):
                self._powered |= 1 << node.index

    @property
    def is_enabled(self) -> bool:
        """Whether max_powered_nodes is configured."""
        return self._max_nodes is not None

    def would_exceed(self, node_mask: int) -> bool:
        """Return whether powering up these nodes would exceed the limit. Nodes that are already on never do."""
        return (
            self._max_nodes is not None
            and bool(node_mask & ~self._powered)
            and (node_mask | self._powered).bit_count() > self._max_nodes
        )

    def add(self, node_mask: int) -> None:
        """Count these nodes as powered up."""
        self._powered |= node_mask
