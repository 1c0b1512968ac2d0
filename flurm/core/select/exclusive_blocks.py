"""Exclusive base blocks (sbatch(1), --exclusive=topo; slurm.conf(5), Exclusive=TOPO).

Such a job starts only in base blocks without other jobs. Until it has left a block, no job of any partition starts
there. `flurm.sched.block_use` plans with the same rule.
"""

from collections.abc import Mapping

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation
from flurm.core.select.topology_block import BlockHierarchy, hierarchies_of, union


def widen(hierarchies: Mapping[str, BlockHierarchy], topology: str | None, nodes: int) -> int:
    """Return a node mask extended to whole base blocks, or unchanged unless `topology` names a block topology."""
    return hierarchies[topology].widen(nodes) if topology is not None and topology in hierarchies else nodes


def held_blocks(cluster: Cluster, among: int = -1) -> int:
    """Return the nodes of the base blocks that touch the mask `among` and that a job holds exclusively."""
    held = 0
    for name, hierarchy in hierarchies_of(cluster).items():
        # The holder is alone on its nodes, so one job of each node is enough to check.
        holders = (
            1 << node.index
            for node in cluster.nodes_in(hierarchy.widen(among & hierarchy.nodes))
            if node.jobs and (allocation := cluster.jobs[node.jobs[0]].allocation) and allocation.exclusive_in == name
        )
        held |= hierarchy.widen(union(holders))
    return held


def may_start(cluster: Cluster, allocation: Allocation) -> bool:
    """Return whether an allocation is outside all held blocks, and the blocks that it would hold are empty."""
    if not (hierarchies := hierarchies_of(cluster)):
        return True
    nodes = widen(hierarchies, allocation.exclusive_in, allocation.node_mask)
    if allocation.exclusive_in is not None and any(node.jobs for node in cluster.nodes_in(nodes)):
        return False
    return not held_blocks(cluster, nodes)
