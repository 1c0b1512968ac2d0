"""Accounting events for the cluster's total TRES and for nodes that are down or fully drained."""

from collections import defaultdict
from collections.abc import Iterator

from flurm.accounting.event_types import AccountingEvent
from flurm.core.change_set import ChangeSet
from flurm.core.commands import RegisterNode
from flurm.core.policy.tres import by_name, tracked_amounts, tres_of_node, tres_of_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.registry import BILLING
from flurm.core.records.state_diff import changed_nodes
from flurm.core.select import licenses
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import NodeStateChange
from protocol.hostlist import fold
from protocol.messages import DbdClusterTres, DbdNodeState

_UNAVAILABLE_FLAGS = int(NodeFlag.DRAIN | NodeFlag.FAIL | NodeFlag.POWERED_DOWN)


def cluster_tres_record(cluster: Cluster, now_s: int) -> DbdClusterTres:
    """Return the DBD_CLUSTER_TRES record with all of the cluster's nodes and its total TRES."""
    license_tres = tracked_amounts(cluster, by_name((), licenses.configured(cluster)))
    text = _format_total_tres(cluster, list(cluster.nodes.values())) + "".join(
        f",{key}={n}" for key, n in license_tres.items()
    )
    return DbdClusterTres(fold(cluster.node_order), now_s, text)


def node_events(change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield cluster TRES and node up/down events for a change, including for added and removed nodes."""
    before, after, now_s = change.before, change.outcome.cluster, change.command.now_s
    names = [key for key in change.touched if isinstance(key, str)]
    if before.shape_version != after.shape_version:
        names = changed_nodes(before, after)
        # A registering node usually has its configured resources, so the totals rarely change.
        if not isinstance(change.command, RegisterNode) or _tres_of_named_nodes(before, names) != _tres_of_named_nodes(
            after, names
        ):
            yield Dbd.DBD_CLUSTER_TRES, cluster_tres_record(after, now_s)
    for name in names:
        node = after.nodes.get(name)
        if name in before.nodes and _outage(before.nodes[name]) == _outage(node):
            continue
        yield _node_state_event(after, name, now_s)


def down_node_events(cluster: Cluster, since_s: int) -> list[AccountingEvent]:
    """Return a DOWN event at `since_s` for every unavailable node."""
    return [_node_state_event(cluster, name, since_s) for name in cluster.node_order if _outage(cluster.nodes[name])]


def _node_state_event(cluster: Cluster, name: str, now_s: int) -> AccountingEvent:
    """Return a node's DBD_NODE_STATE event: DOWN with reason and TRES if unavailable, otherwise UP."""
    record, node = DbdNodeState(name, new_state=NodeStateChange.UP, event_time=now_s), cluster.nodes.get(name)
    if node is not None and (outage := _outage(node)) is not None:
        record.new_state, (record.state, record.reason), record.reason_uid = (
            NodeStateChange.DOWN,
            outage,
            node.reason_uid,
        )
        billing, gres = _total_billing(cluster, [node]), _format_gres_suffix(cluster, [node])
        record.tres_str = f"1={node.cpus},2={node.real_memory_mib},5={billing}{gres}"
    return Dbd.DBD_NODE_STATE, record


def _tres_of_named_nodes(cluster: Cluster, names: list[str]) -> str:
    """Return the total TRES string of the named nodes, ignoring those that do not exist."""
    return _format_total_tres(cluster, [cluster.nodes[name] for name in names if name in cluster.nodes])


def _format_total_tres(cluster: Cluster, nodes: list[Node]) -> str:
    """Format the nodes' summed CPUs, memory, count, billing and GRES as an `id=amount` TRES string."""
    cpus, memory_mib = sum(node.cpus for node in nodes), sum(node.real_memory_mib for node in nodes)
    billing, gres = _total_billing(cluster, nodes), _format_gres_suffix(cluster, nodes)
    return f"1={cpus},2={memory_mib},3=0,4={len(nodes)},5={billing},6=0,7=0,8=0{gres}"


def _total_billing(cluster: Cluster, nodes: list[Node]) -> int:
    """Return the nodes' total billing TRES: their CPU count, unless TRESBillingWeights is set."""
    masks = [group.node_mask for group in cluster.partitions.values() if group.billing_weights]
    if not masks:
        return sum(group.cpus for group in nodes)
    nodes_by_shape = defaultdict(list)
    for node in nodes:
        nodes_by_shape[
            node.job_cpus, node.real_memory_mib, node.devices, *[mask >> node.index & 1 for mask in masks]
        ].append(node)
    return sum(len(group) * tres_of_node(cluster, group[0])[BILLING] for group in nodes_by_shape.values())


def _format_gres_suffix(cluster: Cluster, nodes: list[Node]) -> str:
    """Format the nodes' GRES totals as `,id=count` items to append to a TRES string."""
    return "".join(f",{key}={count}" for key, count in tres_of_nodes(cluster, nodes).items() if key > BILLING)


def _outage(node: Node | None) -> tuple[int, str | None] | None:
    """Return `(state, reason)` if accounting counts the node as down, otherwise None."""
    if node is None:
        return None
    flags = int(node.flags) & _UNAVAILABLE_FLAGS
    is_down = node.state in (NodeState.DOWN, NodeState.FUTURE) or (flags and not node.jobs)
    return (int(node.state or NodeState.IDLE) | flags, node.reason) if is_down else None
