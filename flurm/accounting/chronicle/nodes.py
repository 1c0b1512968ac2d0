"""Reports of what a cluster has, and of nodes that are away: down, or drained with nothing left on them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from flurm.accounting.reports import Report
from flurm.core.commands import RegisterNode
from flurm.core.places import licenses
from flurm.core.policy.tres import by_name, of_node, of_nodes, tracked
from flurm.core.records.changes import changed_nodes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.registry import BILLING
from flurm.core.watching import Change
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import NodeStateChange
from protocol.hostlist import fold
from protocol.messages import DbdClusterTres, DbdNodeState

__all__ = ["absences", "of", "resources"]

_TAKEN_OUT = int(NodeFlag.DRAIN | NodeFlag.FAIL | NodeFlag.POWERED_DOWN)


def resources(cluster: Cluster, now_s: int) -> DbdClusterTres:
    """All that the cluster has."""
    of_site = tracked(cluster, by_name((), licenses.configured(cluster)))
    text = _amounts(cluster, list(cluster.nodes.values())) + "".join(f",{key}={n}" for key, n in of_site.items())
    return DbdClusterTres(fold(cluster.node_order), now_s, text)


def of(change: Change) -> Iterator[Report]:
    """Also of nodes that have come or gone."""
    before, after, now_s = change.before, change.outcome.cluster, change.command.now_s
    names = [each for each in change.touched if isinstance(each, str)]
    if before.shape_version != after.shape_version:
        names = changed_nodes(before, after)
        if not isinstance(change.command, RegisterNode) or _has(before, names) != _has(after, names):
            yield Dbd.DBD_CLUSTER_TRES, resources(after, now_s)
    for name in names:
        node = after.nodes.get(name)
        if name in before.nodes and _absence(before.nodes[name]) == _absence(node):
            continue
        yield _state(after, name, now_s)


def absences(cluster: Cluster, since_s: int) -> list[Report]:
    """Of all nodes that are away."""
    return [_state(cluster, name, since_s) for name in cluster.node_order if _absence(cluster.nodes[name])]


def _state(cluster: Cluster, name: str, now_s: int) -> Report:
    told, node = DbdNodeState(name, new_state=NodeStateChange.UP, event_time=now_s), cluster.nodes.get(name)
    if node is not None and (absence := _absence(node)) is not None:
        told.new_state, (told.state, told.reason), told.reason_uid = NodeStateChange.DOWN, absence, node.reason_uid
        told.tres_str = f"1={node.cpus},2={node.real_memory_mib},5={_billing(cluster, [node])}{_gres(cluster, [node])}"
    return Dbd.DBD_NODE_STATE, told


def _has(cluster: Cluster, names: list[str]) -> str:
    """What those of these nodes have that there are. Mostly one that registers has what was configured."""
    return _amounts(cluster, [cluster.nodes[name] for name in names if name in cluster.nodes])


def _amounts(cluster: Cluster, nodes: list[Node]) -> str:
    cpus, memory_mib = sum(each.cpus for each in nodes), sum(each.real_memory_mib for each in nodes)
    return f"1={cpus},2={memory_mib},3=0,4={len(nodes)},5={_billing(cluster, nodes)},6=0,7=0,8=0{_gres(cluster, nodes)}"


def _billing(cluster: Cluster, nodes: list[Node]) -> int:
    """Their CPUs, or what TRESBillingWeights make of them."""
    masks = [each.node_mask for each in cluster.partitions.values() if each.billing_weights]
    if not masks:
        return sum(each.cpus for each in nodes)
    alike = defaultdict(list)
    for node in nodes:
        alike[node.job_cpus, node.real_memory_mib, node.devices, *[e >> node.index & 1 for e in masks]].append(node)
    return sum(len(each) * of_node(cluster, each[0])[BILLING] for each in alike.values())


def _gres(cluster: Cluster, nodes: list[Node]) -> str:
    return "".join(f",{key}={count}" for key, count in of_nodes(cluster, nodes).items() if key > BILLING)


def _absence(node: Node | None) -> tuple[int, str | None] | None:
    if node is None:
        return None
    flags = int(node.flags) & _TAKEN_OUT
    is_away = node.state in (NodeState.DOWN, NodeState.FUTURE) or (flags and not node.jobs)
    return (int(node.state or NodeState.IDLE) | flags, node.reason) if is_away else None
