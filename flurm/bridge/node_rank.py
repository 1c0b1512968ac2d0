"""The order of nodes under TopologyParam=SwitchAsNodeRank and BlockAsNodeRank.

A job's node list and its task ranks follow the node order, so this order puts neighboring ranks close to each other.
"""

from flurm.config.records import Config
from flurm.core.records.nodes import Node
from flurm.core.records.topology import BLOCK, TREE
from flurm.core.select.node_names import expand
from flurm.core.select.topologies import configured_topologies


def rank_nodes(nodes: tuple[Node, ...], config: Config) -> tuple[Node, ...]:
    """Renumber the configured nodes by their leaf switch or base block in the default topology, if that is enabled.

    Nodes that the topology file does not list come first.
    """
    topology = configured_topologies(config.topologies, config.switches)[0]
    if not {TREE: config.switch_as_node_rank, BLOCK: config.block_as_node_rank}.get(topology.kind):
        return nodes
    ranks = {name: rank for rank, unit in enumerate(topology.units) if not unit.level for name in expand(unit.nodes)}
    ranked = sorted(nodes, key=lambda node: ranks.get(node.name, -1))
    return tuple(node.with_(index=index) for index, node in enumerate(ranked))
