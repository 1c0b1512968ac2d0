"""FUTURE nodes: placeholders that any matching host can claim (`State=FUTURE`, `slurmd -F`).

A daemon without a node name requests one and then registers normally. The node stays bound to that host, whatever its
configured address, until it is set to FUTURE again or is no longer configured as FUTURE.
"""

from flurm.core.commands import ClaimFutureNode
from flurm.core.effects import FutureNodeAssigned
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_node


def claim(cluster: Cluster, command: ClaimFutureNode) -> Outcome:
    """Assign a daemon the node already bound to its host, or else the first matching FUTURE node."""
    nodes = [cluster.nodes[name] for name in cluster.node_order]
    same_host = (candidate for candidate in nodes if candidate.hostname == command.hostname)
    node = next(same_host, None) or next(
        (candidate for candidate in nodes if _matches_daemon(candidate, command)), None
    )
    if node is None:
        return rejected(cluster, Refusal.NO_SUCH_NODE)
    if node.state is NodeState.FUTURE:
        node = node.with_(state=NodeState.UNKNOWN, flags=node.flags | NodeFlag.DYNAMIC_FUTURE)
    if node.flags & NodeFlag.DYNAMIC_FUTURE:
        node = node.with_(hostname=command.hostname, address=command.address)
    return Outcome(put_node(cluster, node).with_(nodes_changed_s=command.now_s), FutureNodeAssigned(node.name))


def unbind_host(node: Node) -> Node:
    """Reset the address and hostname of a claimed node that becomes FUTURE again."""
    if not node.flags & NodeFlag.DYNAMIC_FUTURE:
        return node
    return node.with_(flags=node.flags & ~NodeFlag.DYNAMIC_FUTURE, hostname=node.name, address=node.name)


def _matches_daemon(node: Node, command: ClaimFutureNode) -> bool:
    """Return whether the node is FUTURE and has the daemon's CPU topology and requested feature."""
    facts = command.facts
    return (
        node.state is NodeState.FUTURE
        and (node.cpus, node.cores, node.threads_per_core)
        == (facts.cpus, facts.sockets * facts.cores_per_socket, facts.threads_per_core)
        and node.cores_per_socket == facts.cores_per_socket
        and (not command.feature or command.feature in node.features)
    )
