"""Nodes that the configuration holds ready for whichever machine comes (`State=FUTURE`, `slurmd -F`).

A daemon that does not know which node it is asks for one, is told its name, and then registers as any other. The node
is at that machine, whatever its line says, until it is set to FUTURE again or its line no longer says so.
"""

from flurm.core.commands import TakeFutureNode
from flurm.core.effects import NodeTaken
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_node


def take(cluster: Cluster, command: TakeFutureNode) -> Outcome:
    """The node that is at this host already; else the first free one with its processors and feature."""
    nodes = [cluster.nodes[name] for name in cluster.node_order]
    own = (each for each in nodes if each.hostname == command.hostname)
    node = next(own, None) or next((each for each in nodes if _suits(each, command)), None)
    if node is None:
        return rejected(cluster, Refusal.NO_SUCH_NODE)
    if node.state is NodeState.FUTURE:
        node = node.with_(state=NodeState.UNKNOWN, flags=node.flags | NodeFlag.DYNAMIC_FUTURE)
    if node.flags & NodeFlag.DYNAMIC_FUTURE:
        node = node.with_(hostname=command.hostname, address=command.address)
    return Outcome(put_node(cluster, node).with_(nodes_changed_s=command.now_s), NodeTaken(node.name))


def given_back(node: Node) -> Node:
    """A node that becomes FUTURE again is at no machine."""
    if not node.flags & NodeFlag.DYNAMIC_FUTURE:
        return node
    return node.with_(flags=node.flags & ~NodeFlag.DYNAMIC_FUTURE, hostname=node.name, address=node.name)


def _suits(node: Node, command: TakeFutureNode) -> bool:
    facts = command.facts
    return (
        node.state is NodeState.FUTURE
        and (node.cpus, node.cores, node.threads_per_core)
        == (facts.cpus, facts.sockets * facts.cores_per_socket, facts.threads_per_core)
        and node.cores_per_socket == facts.cores_per_socket
        and (not command.feature or command.feature in node.features)
    )
