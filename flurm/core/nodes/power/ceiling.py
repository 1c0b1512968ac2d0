"""SlurmctldParameters=max_powered_nodes: no node is powered up that would be one too many."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState


class Ceiling:
    """The nodes that are on or are about to be, as more are wanted."""

    def __init__(self, cluster: Cluster) -> None:
        self._most = cluster.settings.power.most_powered if cluster.settings.power is not None else None
        self._on = 0
        for node in cluster.nodes.values() if self._most is not None else ():
            if node.state is not NodeState.FUTURE and (not node.is_off or node.jobs or node.flags & NodeFlag.POWER_UP):
                self._on |= 1 << node.index

    @property
    def is_there(self) -> bool:
        """Whether the site has one."""
        return self._most is not None

    def bars(self, node_mask: int) -> bool:
        """Whether these nodes cannot all be had; those that are on always can."""
        return (
            self._most is not None and bool(node_mask & ~self._on) and (node_mask | self._on).bit_count() > self._most
        )

    def take(self, node_mask: int) -> None:
        """They will be on."""
        self._on |= node_mask
